//! docs/reference/settings.md: every topic and group setting.

use mortarmq_shard::APPLY_VERSION_MAX;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::settings::{Defaults, Preset, Scope, Setting, SettingsPatch};
use std::fmt::Write as _;

const CURRENT: Defaults = Defaults { apply_version: APPLY_VERSION_MAX, ..Defaults::BUILD };
const HEAD: &str = "# Topic and group settings

The same keys work in `--set KEY=VALUE`, `topics set`, `groups set`, the options of DECLARE and SUB, and the admin API.
If the topic or group already exists, DECLARE and SUB compare only the keys that they are given.

Topic and group names match `[A-Za-z0-9._-]{1,200}`, except `.` and `..`. Topic names may also contain `@`, `:` and `~`, and must differ in more than case.
A dead-letter topic, `$dlq.TOPIC`, uses the partition count, priorities, retention limits and `keep_settled` of its source.
Neither it nor its group `default` counts toward the limits on partitions and groups.

This page is generated from the code.

## Defaults

A setting is either set or unset. The first source that sets it decides:

| source | set by |
|---|---|
| `group` | `groups set`, or the options with which the group was created |
| `topic` | `topics create --set` or `topics set`; existing groups follow a change |
| `cluster` | `defaults set` or the configuration, as they were when the topic was created or the setting was unset |
| `preset` | the topic's preset, `standard`, `jobs`, `simple` or `amqp`, which is fixed at creation |

`topics describe`, `groups describe` and the HTTP API show each value with its source. A value that predates presets has the
source `stored`, and counts as set on its topic or group.

The command line, topology files, the wire protocol, the console and the clients create `standard` topics. `POST /v1/topics` and
[SQS](sqs.md#queues) create `simple` ones, AMQP clients `amqp` ones, and [tasks](../guides/tasks.md) `jobs` ones.
To choose, pass `--preset` or the key `preset`.
A consumer's protocol changes no setting. The presets differ only here:

| key | `standard` | `jobs` | `simple` | `amqp` |
|---|---|---|---|---|
";

const EXCEPTIONS: &str = "
- If a `simple` topic was created without naming a preset, its groups other than `default` have the `standard` order and backoff.
  A queue of SQS sets these keys itself if the cluster has a default for one of them.
- With `simple` or `amqp`, setting one backoff key gives the other its `standard` value, and a cluster default for `max_attempts` brings the
  `standard` backoff with it.
- With `amqp`, the cluster default for the number of partitions does not apply.
- The group `default` does not inherit `expire_idle_ms`.

The tables below show the defaults of `standard`.
";

const TAIL: &str = r#"
A group also has a `start`, fixed at creation: `earliest` (the default), `latest`, or sequences by partition, such as
`{"0":41}`. Partitions that are not listed start at their earliest message.

## Changing a setting

A change applies all of its keys or none, as soon as it commits. Existing leases keep running. To unset a key, use
`KEY=unset`, or `null` over HTTP. A change of a topic warns of each group that keeps its own value.

- `partitions`: every group consumes the new partitions from their first message. Connected clients continue, and
  retries are still deduplicated. Keys may map to other partitions, so key order is not guaranteed across the change.
- Retention limits and `keep_settled` also apply to stored messages; `ttl_ms` and `max_message_bytes` only to new ones.
- `lease_ms` applies to new leases and renewals, `max_attempts` and the backoff at a message's next failure, and the
  limits at the next delivery.
- A lower `max_ready` or `max_ready_bytes` evicts stored messages at once if `overflow` is `evict`.
- `order`, and turning fairness on or off: delivery in a partition pauses until its unsettled messages are reordered.
- `credit_count` and `credit_bytes` apply at once to consumers that have not set their own credit.
- `session_ms` applies at once, and any change to a group restarts its session timeouts. Do not set it below a value
  that clients requested when they subscribed: the Rust client derives its heartbeat interval from that value.
"#;

fn shown(setting: Setting, value: u64) -> String {
    match setting.range().show(value) {
        serde_json::Value::String(word) => word,
        serde_json::Value::Null => "unset".to_owned(),
        other => other.to_string(),
    }
}

/// The table rows of the settings in which the presets differ.
fn preset_rows() -> String {
    let cell = |preset, setting: Setting| {
        let topic = CURRENT.new_topic(preset, &SettingsPatch::default());
        let queue = CURRENT.new_group(&topic, QUEUE_GROUP, &SettingsPatch::default());
        if setting.scope() == Scope::Group && queue.get(setting) != topic.get(setting) {
            return format!("`{}`, only in the group `default`", shown(setting, queue.get(setting)));
        }
        format!("`{}`", shown(setting, topic.get(setting)))
    };

    let mut rows = String::new();
    for &setting in Setting::ALL.iter().chain(Setting::OF_QUEUE) {
        let cells = [Preset::Standard, Preset::Jobs, Preset::Simple, Preset::Amqp].map(|preset| cell(preset, setting));
        if cells.iter().any(|cell| *cell != cells[0]) {
            let _ = writeln!(rows, "| `{}` | {} |", setting.key(), cells.join(" | "));
        }
    }
    rows
}

#[test]
fn every_setting_is_on_the_page_and_nothing_else() {
    let all = [Setting::ALL, &[Setting::MaxPriority]].concat();
    let (of_topics, of_groups): (Vec<_>, Vec<_>) = all.into_iter().partition(|setting| setting.scope() == Scope::Topic);
    let queue_title = "Queue settings\n\nThese topic settings govern its [working groups](delivery.md#working-groups). They have no cluster default.";

    let mut page = format!("{HEAD}{}{EXCEPTIONS}", preset_rows());
    for (title, settings) in
        [("Topic settings", &of_topics[..]), (queue_title, Setting::OF_QUEUE), ("Group settings", &of_groups[..])]
    {
        let _ = write!(page, "\n## {title}\n\n| key | default | values | meaning |\n|---|---|---|---|\n");
        for setting in settings {
            let (key, takes) = (setting.key(), super::cell(&setting.range().accepted()));
            let _ = writeln!(
                page,
                "| `{key}` | `{}` | {takes} | {} |",
                shown(*setting, CURRENT.preset_value(Preset::Standard, *setting)),
                setting.meaning()
            );
        }
    }
    page += TAIL;
    super::holds("docs/reference/settings.md", &page);
}
