//! Builds `GET /v1/defaults` from the state: the cluster's default settings.

use mortarmq_admin_api::DefaultsView;
use mortarmq_shard::{DefaultKey, State};

pub(crate) fn view(state: &State) -> DefaultsView {
    let defaults = state.defaults();
    let shown = DefaultKey::all().map(|key| (key.key().to_owned(), key.show(defaults.get(key)))).collect();
    DefaultsView { defaults: shown }
}
