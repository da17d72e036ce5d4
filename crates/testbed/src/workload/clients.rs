//! Runs a workload's clients as tasks, stops them in order, and surfaces their failures.

use tokio::task::{JoinError, JoinSet};

use super::{Error, Phase, Result, Workload};

/// The running clients of a workload. Dropping it aborts them.
pub struct Clients {
    /// Tasks that run until [`Phase::Drain`].
    pub producers: Tasks,
    /// Tasks that run until [`Phase::End`].
    pub consumers: Tasks,
    workload: Workload,
}

/// A set of tasks that can fail. A panic counts as a failure.
#[derive(Default)]
pub struct Tasks(JoinSet<Result>);

impl Clients {
    /// Creates an empty set.
    pub fn new(workload: &Workload) -> Self {
        Self { producers: Tasks::default(), consumers: Tasks::default(), workload: workload.clone() }
    }

    /// Fails if a client has exited without being stopped.
    pub fn check_alive(&mut self) -> Result {
        let Some(ended) = self.consumers.0.try_join_next().or_else(|| self.producers.0.try_join_next()) else {
            return Ok(());
        };
        ended.map_err(panicked)??;
        Err(Error::Broken("a client exited unexpectedly".to_owned()))
    }

    /// Stops the producers once every publish has a response.
    pub async fn stop_producers(&mut self) -> Result {
        self.workload.set_phase(Phase::Drain);
        self.producers.join().await
    }

    /// Stops the consumers once every settle has a response.
    pub async fn stop_consumers(&mut self) -> Result {
        self.workload.set_phase(Phase::End);
        self.consumers.join().await
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        // Blocking tasks cannot be aborted.
        self.workload.set_phase(Phase::End);
    }
}

impl Tasks {
    /// Starts a task on the current runtime.
    pub fn spawn(&mut self, task: impl Future<Output = Result> + Send + 'static) {
        self.0.spawn(task);
    }

    /// Starts a task on a thread of its own.
    pub fn spawn_blocking(&mut self, task: impl FnOnce() -> Result + Send + 'static) {
        self.0.spawn_blocking(task);
    }

    /// Waits for all tasks, or for the first failure.
    pub async fn join(&mut self) -> Result {
        self.shrink_to(0).await
    }

    /// Waits until at most `limit` tasks are running.
    pub(super) async fn shrink_to(&mut self, limit: usize) -> Result {
        while self.0.len() > limit {
            self.0.join_next().await.expect("the set is not empty").map_err(panicked)??;
        }
        self.reap()
    }

    /// Collects the results of the finished tasks.
    pub(super) fn reap(&mut self) -> Result {
        while let Some(ended) = self.0.try_join_next() {
            ended.map_err(panicked)??;
        }
        Ok(())
    }
}

fn panicked(error: JoinError) -> Error {
    Error::Broken(format!("a client panicked: {error}"))
}

#[cfg(test)]
mod tests {
    use super::Tasks;

    #[tokio::test]
    async fn errors_and_panics_surface() {
        let mut tasks = Tasks::default();
        tasks.spawn(async { Err("lost".to_owned().into()) });
        assert!(tasks.join().await.is_err_and(|error| error.to_string() == "lost"));

        tasks.spawn(async { panic!("acked twice") });
        tokio::task::yield_now().await;
        assert!(tasks.reap().is_err_and(|error| error.to_string().contains("acked twice")));
    }
}
