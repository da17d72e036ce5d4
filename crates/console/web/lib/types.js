// The parts of the HTTP API's responses that the console reads. `/v1/openapi.json` describes every field.

/** @typedef {{ name: string | null, admin: boolean, grants: { action: string, patterns?: string[] }[] }} Identity */

/** @typedef {{ disk_free_bytes: number, disk_total_bytes: number, disk_low: boolean, corrupt_ranges: number }} Health */

/**
 * @typedef {object} Broker
 * @property {number} node_id
 * @property {string} version
 * @property {string} role
 * @property {number} quorum_state
 * @property {number} [leader_id]
 * @property {Health} [health]
 * @property {string} [zone]
 * @property {{ id: number, link?: { up: boolean, error?: string, version?: string, zone?: string, health?: Health } }[]} [peers]
 */

/**
 * @typedef {object} Member
 * @property {number} id
 * @property {number} incarnation
 * @property {string} addr
 * @property {boolean} leader
 * @property {boolean} voter
 * @property {string} role
 * @property {string} [state]
 * @property {number} [lag_entries]
 * @property {number} [lag_bytes]
 */

/** @typedef {{ members: Member[], asking?: { id: number }[] }} Members */

/**
 * @typedef {object} Shard
 * @property {number} id
 * @property {number | null} leader_id
 * @property {number[]} replicas
 * @property {number[]} leaving
 * @property {boolean} open
 * @property {number} topics
 * @property {number | null} bytes
 * @property {number} quorum_state
 */

/**
 * @typedef {object} Move
 * @property {number} id
 * @property {string[]} topics
 * @property {number} from
 * @property {number} to
 * @property {string} phase
 * @property {string | null} [reason]
 * @property {number} copied_bytes
 * @property {number} total_bytes
 */

/** @typedef {{ removes: number | null, running: boolean, done: number, total: number, failure: string | null }} Plan */

/** @typedef {{ produced: number, delivered: number, dropped: number, dlq: number, depth: number }} Balance */

/**
 * @typedef {Balance & Record<
 *   "stored" | "bytes" | "groups" | "unreadable" | "redeliveries" | "dead_letters" | "links" | "link_due", number
 * > & { unread?: number }} Totals
 */

/** @typedef {Totals & { topic: string, partitions: number }} TopicRow */

/**
 * @typedef {object} Summary
 * @property {number} commit_index
 * @property {number} topic_count
 * @property {Totals} totals
 * @property {string[]} unbalanced
 * @property {TopicRow[]} topics
 * @property {{ topic: string, group: string, reason: string, depth: number }[]} [stalled]
 * @property {number} [stalled_count]
 * @property {boolean} [stale]
 * @property {number[]} missing The shards that it leaves out. `loadSummary` adds this.
 */

/** @typedef {Record<string, number | boolean | string>} Settings */

/** @typedef {{ settings: Settings, sources?: Record<string, string> }} Configured A topic or a group. */

/** @typedef {{ index: number, first_seq: number, last_seq: number, depth: number, size_bytes: number }} Partition */

/**
 * @typedef {object} Topic
 * @property {string} name
 * @property {string} id
 * @property {number} [shard] Only in a cluster with several.
 * @property {number} [max_priority]
 * @property {string} [preset]
 * @property {number} [unread]
 * @property {number} retention_ms
 * @property {number} schema_version
 * @property {Settings} settings
 * @property {Partition[]} partition_stats
 * @property {string} [owner]
 * @property {string} [parent]
 * @property {string[]} [children]
 */

/**
 * @typedef {{ name: string, type: string, internal: boolean, auto_delete: boolean } &
 *   Record<"alternate" | "delay_header" | "owner", string | null> &
 *   Record<"bindings" | "received" | "routed" | "unroutable" | "rejected" | "copies", number>} Exchange
 */

/**
 * @typedef {object} Binding
 * @property {string} [topic]
 * @property {string} [exchange]
 * @property {string} key
 * @property {{ mode: string, headers: Record<string, string | null> }} [match]
 */

/** @typedef {{ partition: number, member: string | null, revoking: boolean, lag: number }} Ownership */

/**
 * @typedef {object} Wait
 * @property {string} reason
 * @property {boolean} blocking
 * @property {number} [partitions]
 * @property {number} partition
 * @property {number} [sequence]
 * @property {string} detail
 * @property {string} [remedy]
 * @property {string} [member]
 * @property {number} [due_in_ms]
 */

/** @typedef {{ reason: string, group: string | null, partition: number, seq: number, bytes: number }} Hold */

/**
 * @typedef {object} GroupDetails
 * @property {string} group
 * @property {boolean} [paused]
 * @property {number} [consumers]
 * @property {Worker[]} [workers]
 * @property {Wait[]} [waiting]
 * @property {number} in_flight
 * @property {number} scheduled
 * @property {number} oldest_ready_s
 * @property {number} oldest_leased_s
 * @property {Record<string, number>} retries_by
 * @property {Record<string, number>} dropped_by
 * @property {Settings} settings
 * @property {{ member: string, held_messages: number, held_bytes: number }[]} members
 * @property {{ partition: number, floor: number, depth: number }[]} partitions
 * @property {{ partitions: Ownership[] }} [assignment] Only an exclusive group has one.
 */

/**
 * @typedef {Record<"protocol" | "address" | "user" | "client", string> &
 *   Record<"count" | "waiting" | "leases" | "last_poll_s", number>} Worker
 */

/** @typedef {Balance & GroupDetails} Group */

/** @typedef {{ name: string, delay_ms: number, lag_messages: number }} ChildTopic */

/**
 * A message that was read with `max_payload_bytes`, so its payload is in Base64.
 * @typedef {object} Message
 * @property {number} partition
 * @property {number} sequence
 * @property {number} timestamp
 * @property {string} payload
 * @property {number} payload_bytes
 * @property {number} commit_index
 * @property {string} [state]
 * @property {number} [due_at_ms]
 * @property {number} [priority]
 * @property {string} [key]
 * @property {string} [key_encoding]
 * @property {{ name: string, name_encoding?: string, value: string, value_encoding?: string }[]} [headers]
 */

/**
 * A message of a batch or a schedule.
 * @typedef {object} Outgoing
 * @property {string} payload
 * @property {"base64"} payload_encoding
 * @property {string} [key]
 * @property {string} [key_encoding]
 * @property {Record<string, string>} [headers]
 * @property {number} [partition]
 * @property {number} [priority]
 * @property {number} [delay_ms]
 */

/**
 * @typedef {object} TraceEvent
 * @property {number} time_ms
 * @property {string} path
 * @property {string} stage
 * @property {number | null} attempt
 * @property {number | null} delivery_id
 * @property {string | null} cause
 * @property {string} detail
 * @property {{ topic: string, partition: number, sequence: number }} [counterpart]
 */

/** @typedef {{ events: TraceEvent[], standing: { path: string, standing: string, waiting?: Wait, due_at_ms?: number }[] }} Trace */

/**
 * A message in one group.
 * @typedef {object} Job
 * @property {string} topic
 * @property {string} group
 * @property {number} partition
 * @property {number} sequence
 * @property {string} state
 * @property {number | null} due_at_ms
 * @property {number} attempts
 * @property {string | null} last_error
 * @property {string | null} cause
 * @property {Wait} [waiting]
 * @property {{ partition: number, sequence: number }} [dead_letter]
 * @property {{ path: string }[]} [others]
 * @property {string[]} [warnings]
 */

/**
 * @typedef {object} DeadLetter
 * @property {string} reason
 * @property {string} error
 * @property {number} attempts
 * @property {string} standing
 * @property {{ path: string, partition: number, sequence: number }} origin
 * @property {Message} message
 */

/** @typedef {{ matched: number, done: number, refused: Record<string, number> }} Counts */

/** @typedef {{ running: (Counts & { action: string, remaining: number, waiting_for: string | null }) | null }} Progress */

/**
 * @typedef {object} Schedule
 * @property {string} topic
 * @property {string} name
 * @property {string | null} cron
 * @property {string | null} time_zone
 * @property {number | null} interval_ms
 * @property {number | null} next_at_ms
 * @property {number | null} last_at_ms
 * @property {number | null} last_partition
 * @property {number | null} last_offset
 * @property {number} published
 * @property {number} missed
 * @property {string | null} blocked
 * @property {Outgoing} [message] Absent without the `consume` grant.
 */

export {};
