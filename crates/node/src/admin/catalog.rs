//! Admin operations on the catalog: builds the commands that create and change queues, links, schemas and users.

use mortarmq_shard::settings::Scope;
use mortarmq_shard::{ChangeQueue, Command, CreateQueue, Refusal, SettingsPatch};

use crate::admin::changes::Change;
use crate::api::options;
use crate::api::refusal::failure;
use crate::api::reply::Failure;
use crate::api::request::CatalogChange;
use crate::node::Node;

impl Node {
    pub(super) fn catalog_change(&self, change: CatalogChange) -> Result<(Command, Change), Failure> {
        if !self.takes_calls() {
            return Err(failure(&Refusal::ApplyVersion { needed: 2, active: 1 }));
        }
        Ok(match change {
            CatalogChange::CreateTopic { name, settings, queue, owner, schema, link } => {
                let settings = SettingsPatch::from_json(&settings, Scope::Topic).map_err(options::refused)?;
                let queue = options::change(&queue, Scope::Group)?;
                (Command::CreateQueue(CreateQueue { name, settings, queue, owner, schema, link }), Change::Create)
            }
            CatalogChange::ChangeTopic { topic, settings, queue, schema } => {
                let (settings, queue) =
                    (options::change(&settings, Scope::Topic)?, options::change(&queue, Scope::Group)?);
                (Command::ChangeQueue(ChangeQueue { topic, settings, queue, schema }), Change::Topic { topic })
            }
            CatalogChange::DeleteTopic { topic, name } => {
                (Command::DeleteIncarnation { topic }, Change::Delete { name })
            }
            CatalogChange::Attach { child, link } => {
                (Command::Attach { child, link }, Change::Topic { topic: link.parent })
            }
            CatalogChange::Detach { parent, child } => (Command::Detach { parent, child }, Change::Detach),
            CatalogChange::User(change) => (Command::ChangeUser(change), Change::User),
        })
    }
}
