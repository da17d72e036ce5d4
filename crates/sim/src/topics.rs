//! The topics and consumer groups of a run, and the names that histories use for their incarnations.

use std::collections::BTreeMap;

use mortarmq_node::Request;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::LEASE_MIN_MS;
use mortarmq_shard::uniqueness::{DISTINCT_HEADER, UNIQUE_HEADER};
use mortarmq_types::TopicIncarnation;
use mortarmq_util::Rng;

use crate::plan::Settings;

/// All topics.
#[derive(Default)]
pub(crate) struct Topics {
    all: Vec<TopicPlan>,
    /// The history name of each incarnation, including those of dead-letter topics.
    incarnations: BTreeMap<TopicIncarnation, Incarnation>,
}

/// One topic.
pub(crate) struct TopicPlan {
    pub(crate) name: String,
    pub(crate) options: String,
    pub(crate) partitions: u16,
    pub(crate) has_priorities: bool,
    /// Whether producers state the uniqueness of some messages.
    pub(crate) has_unique: bool,
    /// Whether retention can remove none of its unsettled messages during a run.
    pub(crate) keeps_unsettled: bool,
    pub(crate) groups: Vec<GroupPlan>,
    /// The incarnation that clients know.
    pub(crate) current: Option<TopicIncarnation>,
    /// Whether an operator asked to delete the topic and it has not been re-created yet.
    pub(crate) is_ending: bool,
    /// Whether an operator ever asked to add partitions.
    pub(crate) may_have_grown: bool,
    /// For a child, the topic that it is attached to.
    pub(crate) parent: Option<usize>,
    /// Whether it is a child that its first attach creates.
    pub(crate) is_created_as_child: bool,
}

/// One group.
pub(crate) struct GroupPlan {
    pub(crate) name: String,
    pub(crate) lease_ms: u64,
    pub(crate) session_ms: u64,
    pub(crate) max_attempts: u32,
    pub(crate) max_in_flight: u64,
    /// Whether no partition can reach a limit, at which a lower priority would pass it.
    pub(crate) is_unlimited: bool,
    pub(crate) backoff_ms: u64,
    pub(crate) by_key: bool,
    pub(crate) options: String,
    /// The window of the group's push consumers; 0 if they pull.
    pub(crate) window: u16,
    /// Whether its members never ask for messages.
    pub(crate) is_idle: bool,
    /// Whether each partition belongs to one member.
    pub(crate) is_exclusive: bool,
    /// Whether an operator changes its order and shortens its leases. A history then states no order for it.
    pub(crate) is_variable: bool,
    /// The shortest lease that any of its consumers gets.
    pub(crate) least_lease_ms: u64,
    /// The incarnation in which a consumer last found it.
    pub(crate) made_in: Option<TopicIncarnation>,
    /// Whether an operator ever asked to change its settings.
    pub(crate) may_have_changed: bool,
}

/// One incarnation of a topic.
#[derive(Clone, Debug)]
pub(crate) struct Incarnation {
    pub(crate) topic: usize,
    /// The name in a history.
    pub(crate) name: String,
    /// Whether the incarnation was deleted or superseded.
    pub(crate) is_over: bool,
    /// Whether a client ever asked to delete it.
    pub(crate) may_end: bool,
}

impl Topics {
    pub(crate) fn new(settings: &Settings, rng: &mut Rng) -> Self {
        let mut all: Vec<_> = (0..settings.topics.max(1)).map(|number| TopicPlan::new(number, settings, rng)).collect();
        all.extend((0..settings.children).map(|number| TopicPlan::child(number, settings, rng)));
        Self { all, incarnations: BTreeMap::new() }
    }

    /// Adds a topic that a script has declared, with the group [`GroupPlan::workers`].
    pub(crate) fn add(&mut self, incarnation: TopicIncarnation, name: &str, partitions: u16, options: &str) {
        self.all.push(TopicPlan {
            name: name.to_owned(),
            options: options.to_owned(),
            partitions,
            keeps_unsettled: options.is_empty(),
            groups: vec![GroupPlan::workers()],
            ..TopicPlan::new(0, &Settings::default(), &mut Rng::new(0))
        });
        self.learn(self.all.len() - 1, incarnation);
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// The number of topics that producers publish to. Children are numbered after them.
    pub(crate) fn parents(&self) -> usize {
        self.all.iter().filter(|plan| plan.parent.is_none()).count()
    }

    pub(crate) fn get(&self, topic: usize) -> &TopicPlan {
        &self.all[topic]
    }

    pub(crate) fn get_mut(&mut self, topic: usize) -> &mut TopicPlan {
        &mut self.all[topic]
    }

    /// Topic and group numbers of every group.
    pub(crate) fn all_groups(&self) -> Vec<(usize, usize)> {
        let groups = |(topic, plan): (usize, &TopicPlan)| {
            (0..plan.groups.len()).map(move |group| (topic, group)).collect::<Vec<_>>()
        };
        self.all.iter().enumerate().flat_map(groups).collect()
    }

    /// Records a topic's incarnation as a client learned it. Returns whether it is new.
    pub(crate) fn learn(&mut self, topic: usize, incarnation: TopicIncarnation) -> bool {
        if self.incarnations.contains_key(&incarnation) {
            return false;
        }
        let plan = &mut self.all[topic];
        let is_first = !self.incarnations.values().any(|known| known.topic == topic);
        let name = if is_first { plan.name.clone() } else { format!("{}#{}", plan.name, incarnation.to_hex()) };
        for known in self.incarnations.values_mut().filter(|known| known.topic == topic) {
            known.is_over = true;
        }
        plan.current = Some(incarnation);
        plan.is_ending = false;
        self.incarnations.insert(incarnation, Incarnation { topic, name, is_over: false, may_end: false });
        true
    }

    /// Marks missing incarnations as deleted if a client asked for that and none has seen a replacement. Returns the name of one
    /// that is missing although no client asked to delete it.
    pub(crate) fn end_missing(&mut self, is_there: impl Fn(TopicIncarnation) -> bool) -> Option<String> {
        for (id, known) in &mut self.incarnations {
            if !known.is_over && !is_there(*id) {
                if !known.may_end {
                    return Some(known.name.clone());
                }
                known.is_over = true;
            }
        }
        None
    }

    /// Records that a client asked to delete a topic.
    pub(crate) fn note_end(&mut self, topic: usize) {
        let plan = &mut self.all[topic];
        plan.is_ending = true;
        if let Some(known) = plan.current.and_then(|current| self.incarnations.get_mut(&current)) {
            known.may_end = true;
        }
    }

    /// Builds the request that creates a topic or looks up its incarnation.
    pub(crate) fn declare(&self, topic: usize) -> Request {
        let plan = &self.all[topic];
        let partitions = if plan.may_have_grown { 0 } else { plan.partitions };
        Request::Declare { name: plan.name.clone(), partitions, options: plan.options.clone() }
    }

    pub(crate) fn incarnation(&self, incarnation: TopicIncarnation) -> Option<&Incarnation> {
        self.incarnations.get(&incarnation)
    }

    pub(crate) fn incarnations(&self) -> impl Iterator<Item = (TopicIncarnation, &Incarnation)> {
        self.incarnations.iter().map(|(id, known)| (*id, known))
    }
}

impl TopicPlan {
    /// Notes where a consumer has found a group. A late reply about a deleted topic must not hide the group of the current one.
    pub(crate) fn note_group(&mut self, group: usize, found_in: Option<TopicIncarnation>) {
        let made_in = &mut self.groups[group].made_in;
        if made_in.is_none() || *made_in != self.current {
            *made_in = found_in;
        }
    }

    /// The header that makes a message unique or distinct, if it has one.
    pub(crate) fn uniqueness_header(&self, message: u64) -> Option<&'static str> {
        match message % 4 {
            0 | 1 if self.has_unique => Some(UNIQUE_HEADER),
            2 if self.has_unique => Some(DISTINCT_HEADER),
            _ => None,
        }
    }

    fn new(number: u64, settings: &Settings, rng: &mut Rng) -> Self {
        let name = if number == 0 { "orders".to_owned() } else { format!("parcels.{number}") };
        let has_calls = settings.call_consumers > 0;
        let has_queue = has_calls && settings.queues > 0;
        let queue = has_queue.then(|| GroupPlan::queue(&mut Rng::stream(settings.seed, 60 + number)));
        // With several groups, one created later would miss the messages that the others have settled.
        let lets_go = rng.one_in(3) && settings.groups <= 1 && !has_queue;
        let keep = lets_go.then(|| "\"keep_settled\":false".to_owned());
        let limit = (settings.retention_bytes > 0).then(|| format!("\"retention_bytes\":{}", settings.retention_bytes));
        let partitions = u16::try_from(settings.partitions.clamp(1, 64)).expect("few");
        let has_priorities = settings.priorities > 0 && partitions > 1;
        let priorities = has_priorities.then(|| format!("\"max_priority\":{}", partitions - 1));
        let max_ready = (has_queue && settings.max_ready > 0)
            .then(|| format!("\"max_ready\":{},\"overflow\":\"evict\"", settings.max_ready));
        let has_unique = has_queue && settings.unique_jobs > 0;
        let options: Vec<String> = keep
            .into_iter()
            .chain(limit)
            .chain(priorities)
            .chain(max_ready)
            .chain(has_unique.then(|| "\"fair\":true".to_owned()))
            .chain(queue.as_ref().map(|queue| queue.options.clone()))
            .collect();
        let options = if options.is_empty() { String::new() } else { format!("{{{}}}", options.join(",")) };
        let mut groups: Vec<_> =
            (0..settings.groups.max(1)).map(|group| GroupPlan::new(group, rng)).chain(queue).collect();
        if settings.credit > 0 {
            groups[0].window = u16::try_from(settings.credit).unwrap_or(u16::MAX - 1);
        }
        if settings.probes > 0 && settings.groups > 1 && settings.visibility_percent == 0 {
            groups[1].is_variable = true;
            groups[1].by_key = true;
            groups[1].is_unlimited = false;
            groups[1].least_lease_ms = LEASE_MIN_MS;
        }
        if has_calls && settings.idle_members > 0 {
            (groups[0].is_idle, groups[0].window) = (true, 0);
        }
        if let Some(last) = groups.iter_mut().rfind(|group| !group.is_queue() && !group.is_idle) {
            last.is_exclusive = settings.exclusive_groups > 0;
        }
        if has_calls && settings.short_leases > 0 {
            groups.iter_mut().for_each(|group| group.least_lease_ms = 0);
        }
        Self {
            name,
            options,
            partitions,
            has_priorities,
            has_unique,
            keeps_unsettled: settings.retention_bytes == 0,
            groups,
            current: None,
            is_ending: false,
            may_have_grown: false,
            parent: None,
            is_created_as_child: false,
        }
    }

    /// A child has one group: its queue if it is created as a child, and otherwise one with members.
    fn child(number: u64, settings: &Settings, rng: &mut Rng) -> Self {
        let (is_created_as_child, topics) = (number < settings.created_children, settings.topics.max(1));
        let partitions = if settings.child_partitions > 0 { settings.child_partitions } else { settings.partitions };
        let call_consumers = u64::from(is_created_as_child);
        let priorities = if is_created_as_child { 0 } else { settings.priorities };
        let own = Settings { partitions, priorities, groups: 1, call_consumers, queues: 1, ..settings.clone() };
        let mut plan = Self::new(topics + number, &own, rng);
        plan.groups.retain(|group| group.is_queue() == is_created_as_child);
        Self {
            name: format!("copies.{number}"),
            parent: usize::try_from(number % topics).ok(),
            is_created_as_child,
            ..plan
        }
    }
}

impl GroupPlan {
    fn new(number: u64, rng: &mut Rng) -> Self {
        let by_key = number == 0 || rng.one_in(2);
        let lease_ms = rng.between(1000, 4000);
        let session_ms = rng.between(1500, 5000);
        let max_attempts = *rng.pick(&[0, 2, 3, 5]);
        let max_passed_over = if rng.one_in(3) { rng.between(4, 40) } else { 65_536 };
        let max_in_flight = if rng.one_in(4) { rng.between(2, 20) } else { 0 };
        let backoff_ms = *rng.pick(&[0, 20, 200]);
        let order = if by_key { "key" } else { "none" };
        let options = format!(
            "\"max_attempts\":{max_attempts},\"order\":\"{order}\",\"lease_ms\":{lease_ms},\"session_ms\":{session_ms},\
             \"max_passed_over\":{max_passed_over},\"max_in_flight\":{max_in_flight},\
             \"retry_backoff_base_ms\":{backoff_ms},\"retry_backoff_max_ms\":1500,\"start\":\"earliest\""
        );
        let window = *rng.pick(&[0, 1, 8, 64, 256]);
        let name = format!("group-{number}");
        Self {
            name,
            lease_ms,
            session_ms,
            max_attempts: u32::try_from(max_attempts).expect("small"),
            max_in_flight,
            is_unlimited: max_in_flight == 0 && max_passed_over == 65_536,
            backoff_ms,
            by_key,
            options,
            window,
            is_idle: false,
            is_exclusive: false,
            is_variable: false,
            least_lease_ms: lease_ms,
            made_in: None,
            may_have_changed: false,
        }
    }

    /// The group of a script's consumers.
    fn workers() -> Self {
        Self {
            name: "workers".to_owned(),
            lease_ms: 2000,
            least_lease_ms: 2000,
            session_ms: 3000,
            max_attempts: 0,
            max_in_flight: 0,
            is_unlimited: true,
            backoff_ms: 50,
            options: WORKER_OPTIONS.to_owned(),
            window: 8,
            ..Self::new(0, &mut Rng::new(0))
        }
    }

    /// A topic's queue. It inherits its options from the topic.
    fn queue(rng: &mut Rng) -> Self {
        let plan = Self::new(0, rng);
        let options = format!(
            "\"max_attempts\":{},\"lease_ms\":{},\"order\":\"none\",\"retry_backoff_base_ms\":0",
            plan.max_attempts, plan.lease_ms
        );
        Self { name: QUEUE_GROUP.to_owned(), by_key: false, is_unlimited: true, options, ..plan }
    }

    /// Whether its members pull.
    pub(crate) const fn pulls(&self) -> bool {
        self.window == 0 && !self.is_idle
    }

    pub(crate) fn is_queue(&self) -> bool {
        self.name == QUEUE_GROUP
    }

    /// The options with which a consumer joins. They must match an existing group's settings, which may have changed.
    pub(crate) fn options_in(&self, topic: TopicIncarnation) -> String {
        if self.may_have_changed && self.made_in == Some(topic) { String::new() } else { self.options.clone() }
    }
}

/// The most partitions that an operator adds to those of the plan.
pub(crate) const ADDED_PARTITIONS_MAX: u64 = 4;
/// The group of second subscriptions. It starts at `latest`, and histories do not include it.
pub(crate) const LATE_GROUP: &str = "late";
/// The settings of the group `workers`, which a script's consumers join, as JSON without the braces.
pub const WORKER_OPTIONS: &str =
    r#""lease_ms":2000,"session_ms":3000,"max_attempts":0,"retry_backoff_base_ms":50,"retry_backoff_max_ms":200"#;
/// The group that every dead-letter topic is created with.
pub(crate) const LETTERS_GROUP: &str = "default";
