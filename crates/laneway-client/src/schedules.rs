//! Schedules, which send a message at set times.

use laneway_wire::schedules::{Schedule, SchedulePage, ScheduleRun, ScheduleSpec};

use crate::path::push_segment;
use crate::{Client, ClientError};

const SCHEDULES: &str = "/v1/schedules";

impl Client {
    /// Creates or replaces a schedule. Unless `spec.paused` is given, a paused one stays paused.
    pub async fn put_schedule(&self, name: &str, spec: &ScheduleSpec) -> Result<Schedule, ClientError> {
        if spec.paused.is_some() {
            return self.put(&path(name), spec).await;
        }
        self.put(&(path(name) + "?keepPaused=true"), spec).await
    }

    /// Reads a schedule with its next runs.
    pub async fn schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.get(&path(name)).await
    }

    /// Lists all schedules, by name.
    pub async fn schedules(&self) -> Result<Vec<Schedule>, ClientError> {
        let split = |page: SchedulePage| (page.schedules, page.next_cursor);
        self.all_pages(SCHEDULES, split).await
    }

    /// Sends the schedule's message once more, now.
    pub async fn run_schedule(&self, name: &str) -> Result<ScheduleRun, ClientError> {
        self.post(&(path(name) + "/run"), &serde_json::Map::new()).await
    }

    /// Deletes a schedule. The messages that it has sent stay.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), ClientError> {
        self.delete(&path(name)).await
    }
}

fn path(name: &str) -> String {
    let mut path = SCHEDULES.to_owned();
    push_segment(&mut path, name);
    path
}
