//! The initial values of the cluster: `GET /v1/defaults`.

use mortarmq_admin_api::DefaultsView;
use mortarmq_shard::{DefaultKey, State};

pub(crate) fn view(state: &State) -> DefaultsView {
    let defaults = state.defaults();
    let shown = DefaultKey::all().map(|key| (key.key().to_owned(), key.show(defaults.get(key)))).collect();
    DefaultsView { defaults: shown }
}
