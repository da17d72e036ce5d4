//! `ChangeUser`: creates, changes or deletes a user in the catalog.

use crate::catalog::{StoredUser, USERS_MAX};
use crate::command::{ChangeUser, UserChange};
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use std::sync::Arc;

pub(super) fn apply(state: &mut State, ChangeUser { name, change }: ChangeUser) -> Result<Outcome, Refusal> {
    let updated_at = state.wall;
    let user = match (state.catalog.user(&name).map(|user| StoredUser::clone(user)), change) {
        (Some(_), UserChange::Create { .. }) => return Err(Refusal::UserExists),
        (None, UserChange::Create { .. }) if state.catalog.users().len() >= USERS_MAX => {
            return Err(Refusal::CatalogQuota { what: "users", limit: USERS_MAX });
        }
        (None, UserChange::Create { hash, grants }) => {
            Some(StoredUser { hash, grants, created_at: updated_at, updated_at })
        }
        (None, _) => return Err(Refusal::UnknownUser),
        (Some(user), UserChange::Password(hash)) => Some(StoredUser { hash, updated_at, ..user }),
        (Some(user), UserChange::Grants(grants)) => Some(StoredUser { grants, updated_at, ..user }),
        (Some(_), UserChange::Delete) => None,
    };
    Arc::make_mut(&mut state.catalog).set_user(name, user);
    Ok(Outcome::Changed)
}
