//! The lists of tasks and of their workers. Each shard lists its own, and this module cuts the page.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mortarmq_admin_api::{TaskWorker, TasksView, WorkersView};
use mortarmq_calls::{ErrorCode, Failure, QueryReply, TaskSelection, WorkerPart, queries};

use crate::access::login::Caller;
use crate::queue::Queue;

/// A part of a list.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The number of items to skip.
    pub offset: usize,
    /// The most items.
    pub limit: usize,
    /// Whether to leave out the shards that have no leader, as in [`Queue::survey`].
    pub is_partial: bool,
}

/// The workers to list.
#[derive(Clone, Debug, Default)]
pub struct WorkerSelection {
    /// Text that the host or the app must contain, in any case.
    pub search: String,
    /// The name of a task that they must serve.
    pub task: Option<String>,
}

impl Queue {
    /// Lists the tasks on which the caller has any grant. A selection that names a topic fails unless that is a task.
    pub async fn tasks(&self, caller: &Caller, selection: TaskSelection, window: Window) -> QueryReply<TasksView> {
        let order = selection.order;
        let name = selection.name.clone();
        let selection = TaskSelection { limit: window.offset.saturating_add(window.limit), ..selection };
        let mut reply = self.survey(caller, queries::Tasks { selection }, window.is_partial).await;
        let Ok(view) = &mut reply.result else { return reply };

        view.tasks.sort_by_cached_key(|task| order.key(task));
        view.tasks = view.tasks.drain(..).skip(window.offset).take(window.limit).collect();

        if let (Some(name), 0) = (name, view.total) {
            let text =
                format!("topic {name:?} is not a task: no task worker has declared it, and its preset is not jobs");
            reply.result = Err(Failure::new(ErrorCode::UnknownTopic, text));
        }
        reply
    }

    /// Lists the live workers of the tasks that the caller manages.
    pub async fn workers(
        &self,
        caller: &Caller,
        selection: WorkerSelection,
        window: Window,
    ) -> QueryReply<WorkersView> {
        let query = queries::Workers { visible: None, task: selection.task.clone() };
        let QueryReply { position, is_stale, result } = self.survey(caller, query, window.is_partial).await;
        QueryReply { position, is_stale, result: result.map(|parts| page_of_workers(parts, &selection, window)) }
    }
}

fn page_of_workers(parts: Vec<WorkerPart>, selection: &WorkerSelection, window: Window) -> WorkersView {
    let mut merged = BTreeMap::<_, WorkerPart>::new();
    for part in parts {
        let TaskWorker { app, host, id, .. } = &part.worker;
        match merged.entry((app.clone(), host.clone(), id.clone())) {
            Entry::Vacant(entry) => drop(entry.insert(part)),
            Entry::Occupied(mut entry) => {
                entry.get_mut().serves_task |= part.serves_task;
                entry.get_mut().worker.add(part.worker);
            }
        }
    }

    let search = selection.search.to_lowercase();
    let is_selected = |WorkerPart { worker, serves_task }: &WorkerPart| {
        let mut names = std::iter::once(&worker.host).chain(&worker.app);
        (*serves_task || selection.task.is_none()) && names.any(|name| name.to_lowercase().contains(&search))
    };
    let workers: Vec<_> = merged.into_values().filter(is_selected).map(|part| part.worker).collect();

    WorkersView {
        total: workers.len() as u64,
        slots: workers.iter().filter_map(|worker| worker.slots).sum(),
        running: workers.iter().map(|worker| worker.running).sum(),
        workers: workers.into_iter().skip(window.offset).take(window.limit).collect(),
    }
}
