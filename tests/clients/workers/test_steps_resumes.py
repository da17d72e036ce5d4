"""What a later run of a job must find: the outcomes of its waits, the steps beside a failure, and its own children."""



from .scripts import op, run, text


def test_a_wait_matches_its_saved_outcomes_by_id(steps):
    steps.tasks["parent"] = {"max_attempts": 1}
    steps.serve()
    a, b, c = steps.enqueue_all([[text(1)], [text(2)], [text(3)]], "child")

    def enqueue(later_ids):
        """Once the gate is open, the first wait runs, and takes the name from the second."""
        closed = op("fail", unless="gate")
        later = op("try", script=[closed, op("wait", name="all", ids=later_ids)])
        return steps.enqueue(later, op("try", script=[op("wait", name="all", ids=[a, b])]), run("past"), closed)

    reordered, replaced = jobs = [enqueue([b, a]), enqueue([a, c])]
    for job in jobs:
        steps.death(job)
    steps.open()
    for job in jobs:
        steps.change(job, "retry")

    assert steps.result(reordered)[0] == [None, [["xx"], ["x"]]]
    error = steps.result(replaced)[0]
    assert (error["error"], c in error["text"]) == ("Reject", True)
