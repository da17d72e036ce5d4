//! Goal: the partitions of an exclusive group have one owner at a time, and move no more than they must. Method: members that
//! join, leave, pause and die write their events to one table, while a producer keeps all partitions busy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mortarmq_client::{ConsumerOptions, Event, Message, Revocation, TopicOptions};

use super::LONG;
use super::machines::{Machines, connect};
use crate::support::wait_for;

const PARTITIONS: u16 = 64;

#[derive(Clone, Copy, PartialEq)]
enum Order {
    Work,
    /// Work, but keep the revoked partitions.
    Hold,
    /// Stop the thread, and with it the heartbeats.
    Pause,
    Leave,
    Die,
}

/// The member and epoch of each owned partition.
type Owners = BTreeMap<u16, (char, u64)>;

#[derive(Default)]
struct Table {
    orders: BTreeMap<char, Order>,
    owners: Owners,
    revoked: BTreeSet<u16>,
    last_epochs: BTreeMap<u16, u64>,
    /// The partitions that have had a delivery since the test last cleared this.
    flowing: BTreeSet<u16>,
}

#[derive(Clone)]
struct Group {
    servers: String,
    table: Arc<Mutex<Table>>,
}

impl Group {
    /// A failed assertion of a member poisons the lock, and so fails the test.
    fn with<T>(&self, action: impl FnOnce(&mut Table) -> T) -> T {
        action(&mut self.table.lock().expect("no member has failed"))
    }

    fn order(&self, names: &str, order: Order) {
        self.with(|table| table.orders.extend(names.chars().map(|name| (name, order))));
    }

    fn join(&self, name: char) {
        self.order(&name.to_string(), Order::Work);
        let (group, runtime) = (self.clone(), tokio::runtime::Builder::new_current_thread().enable_all().build());
        std::thread::spawn(move || runtime.expect("a runtime").block_on(group.be_member(name)));
    }

    async fn be_member(&self, name: char) {
        let client = connect(&self.servers).await;
        let options = ConsumerOptions::default().exclusive().set("session_ms", 8000).set("max_attempts", 0);
        let mut consumer = client.consumer("orders", "owners", options).await.expect("the topic exists");
        let (mut mine, mut revocations) = (BTreeSet::new(), Vec::<Revocation>::new());
        let mut was_paused = false;
        loop {
            let order = self.with(|table| table.orders[&name]);
            was_paused |= order == Order::Pause;
            if !matches!(order, Order::Work | Order::Hold) {
                self.with(|table| table.owners.retain(|_, owner| owner.0 != name));
            }
            match order {
                Order::Work => revocations.drain(..).for_each(|revocation| {
                    let (partition, epoch) = (revocation.ownership.partition.get(), revocation.ownership.epoch);
                    self.with(|table| table.owners.retain(|it, owner| (*it, *owner) != (partition, (name, epoch))));
                }),
                Order::Hold => {}
                Order::Pause => wait_for(2 * LONG, || self.with(|table| table.orders[&name] != order).then_some(())),
                Order::Leave => return consumer.close().await.expect("a majority is up"),
                // The runtime ends before it can send anything.
                Order::Die => return,
            }
            let Ok(event) = tokio::time::timeout(Duration::from_millis(20), consumer.next_event()).await else {
                continue;
            };
            self.with(|table| match event.expect("the client is open").expect("the consumer goes on") {
                Event::Assigned(ownership) => {
                    let (partition, epoch) = (ownership.partition.get(), ownership.epoch);
                    assert!(mine.insert(partition));
                    // After a pause, a member reads notices that are outdated. Their epochs show it.
                    if !was_paused || table.last_epochs[&partition] <= epoch {
                        assert_eq!(table.owners.insert(partition, (name, epoch)), None, "{name} shares {partition}");
                        assert!(table.last_epochs.insert(partition, epoch) <= Some(epoch));
                    }
                }
                Event::Revoked(revocation) => {
                    assert!(mine.remove(&revocation.ownership.partition.get()));
                    table.revoked.insert(revocation.ownership.partition.get());
                    revocations.push(revocation);
                }
                Event::Delivery(delivery) => {
                    assert!(mine.contains(&delivery.partition.get()), "{name} got {delivery:?}");
                    table.flowing.insert(delivery.partition.get());
                    drop(delivery.ack());
                }
                other => panic!("{other:?}"),
            });
        }
    }

    /// Waits until these members share all partitions evenly.
    fn balanced(&self, names: &str) -> Owners {
        let (total, members) = (usize::from(PARTITIONS), names.len());
        wait_for(LONG, || {
            let owners = self.with(|table| table.owners.clone());
            let counts: Vec<_> = names.chars().map(|name| owners.values().filter(|it| it.0 == name).count()).collect();
            let is_even = counts.iter().all(|count| (total / members..=total.div_ceil(members)).contains(count));
            (is_even && counts.iter().sum::<usize>() == total).then_some(owners)
        })
    }

    /// Waits until each of these partitions has had a new delivery.
    fn wait_for_deliveries(&self, partitions: &BTreeSet<u16>) {
        self.with(|table| table.flowing.clear());
        wait_for(LONG, || self.with(|table| table.flowing.is_superset(partitions)).then_some(()));
    }
}

fn moved(before: &Owners, after: &Owners) -> BTreeSet<u16> {
    (0..PARTITIONS).filter(|partition| before[partition] != after[partition]).collect()
}

fn owned_by(names: &str, owners: &Owners) -> BTreeSet<u16> {
    owners.iter().filter(|(_, owner)| names.contains(owner.0)).map(|(partition, _)| *partition).collect()
}

#[test]
#[ignore = "slow"]
fn p5_partitions_have_one_owner_and_move_only_if_they_must() {
    let mut machines = Machines::founded_by(&[0, 1, 2]);
    let group = Group { servers: machines.servers(), table: Arc::default() };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(connect(&group.servers));
    runtime.block_on(client.declare_topic("orders", TopicOptions::partitions(PARTITIONS))).expect("a majority is up");
    runtime.spawn(async move {
        let producer = client.producer("orders", Default::default()).await.expect("the topic exists");
        for key in (0..1000_u32).cycle() {
            producer.publish(Message::of(b"order").key(&key.to_be_bytes())).await.expect("it is retried");
        }
    });
    "abc".chars().for_each(|name| group.join(name));
    let of_three = group.balanced("abc");
    group.wait_for_deliveries(&owned_by("abc", &of_three));

    // The newcomer gets nothing until the owners let go, and the other partitions do not wait for that.
    group.order("abc", Order::Hold);
    group.with(|table| table.revoked.clear());
    group.join('d');
    let revoked = wait_for(LONG, || group.with(|table| (table.revoked.len() >= 16).then(|| table.revoked.clone())));
    group.wait_for_deliveries(&(&owned_by("abc", &of_three) - &revoked));
    assert_eq!(group.with(|table| table.owners.clone()), of_three);
    group.order("abc", Order::Work);
    let of_four = group.balanced("abcd");
    assert_eq!([moved(&of_three, &of_four), owned_by("d", &of_four)], [revoked.clone(), revoked]);

    machines.crash_leader();
    group.wait_for_deliveries(&owned_by("abcd", &of_four));
    assert_eq!(group.balanced("abcd"), of_four, "a failover moves nothing");

    group.order("b", Order::Leave);
    let after_leave = group.balanced("acd");
    assert_eq!(moved(&of_four, &after_leave), owned_by("b", &of_four));

    group.order("c", Order::Pause);
    group.order("d", Order::Die);
    group.wait_for_deliveries(&owned_by("a", &after_leave));
    let alone = group.balanced("a");
    assert_eq!(moved(&after_leave, &alone), owned_by("cd", &after_leave));

    group.order("c", Order::Work);
    group.wait_for_deliveries(&owned_by("ac", &group.balanced("ac")));
    group.order("ac", Order::Die);
}
