"""The project's own tests, for `manage.py test`."""

from django.db import transaction
from django.test import TestCase, TransactionTestCase

from mortarmq.django.tasks import app
from mortarmq.tasks import App

from . import tasks

shop = App(name="shop")


@shop.task
def double(number):
    return 2 * number


class InTransaction(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.job_id = double.enqueue(1).id

    def test_a_leaves_jobs_in_the_broker(self):
        double.options(delay=3600).enqueue(2)
        assert (shop.drain(), shop.job(self.job_id).result(0)) == (1, 2)

    def test_b_sees_only_the_jobs_of_its_class(self):
        assert double.enqueued() == [{"number": 1}]
        assert (shop.drain(), shop.job(self.job_id).result(0)) == (1, 2)

    def test_only_the_code_under_test_has_an_open_transaction(self):
        with transaction.atomic():
            job = double.enqueue(3)
            with self.assertRaises(transaction.TransactionManagementError):  # noqa: PT027
                job.status()
        with transaction.atomic():
            assert job.status()["state_name"] == "pending"

    def test_django_task(self):
        tasks.calls.clear()
        tasks.echo_in_atomic.enqueue(1)
        assert (app().drain(), tasks.calls) == (2, [1])

    async def test_async(self):
        job = await double.aenqueue(4)
        assert (await shop.adrain(), await job.aresult(0)) == (2, 8)
        await shop.aclose()


class WithCommits(TransactionTestCase):
    def test_commit_sends_at_once(self):
        with transaction.atomic():
            double.enqueue(5)
        assert [job.arguments for job in double.list_jobs()] == [{"number": 5}]
