//! Chooses whether effects state values or name the keys that those come from. That depends on who reads the effects.

use super::{Store, Stores};
use crate::base::Env;
use kevy_config::internal::Settings;
use kevy_engine::keyspace::RenameByName;

/// Who reads a store's effects, besides the log and a Redis.
#[derive(Debug, Default)]
pub(super) struct EffectForms {
    /// Followers of scopes, which select effects key by key.
    has_scopes: bool,
    /// Replicas may connect at any time.
    replicates: bool,
    /// A replica of an earlier release, or a reader of one shard's view.
    needs_values: bool,
}

impl EffectForms {
    pub(super) fn configure(&mut self, settings: &Settings) {
        (self.has_scopes, self.replicates) = (settings.has_scopes(), settings.replicates());
    }
}

impl Stores {
    /// Chooses how the next flush or swap of scopes is logged. All stores must use one form, although each stops
    /// feeding Redis replicas on its own.
    pub(super) fn choose_flush_form(&mut self, env: &Env) {
        let needs_keys = env.all_shards().any(|id| {
            let store = self.get(id);
            store.forms.needs_values || store.tap.is_some()
        });
        for id in env.all_shards() {
            self.get(id).keyspace.allow_scoped_effects(!needs_keys);
        }
    }
}

impl Store {
    /// Says whether a replica cannot apply effects that compute a key from others.
    pub(crate) fn set_needs_values(&mut self, needs_values: bool) {
        self.forms.needs_values = needs_values;
        self.choose_effect_forms();
    }

    pub(super) fn choose_effect_forms(&mut self) {
        let forms = &self.forms;
        self.keyspace.set_rename_by_name(if forms.has_scopes {
            RenameByName::Never
        } else if forms.replicates || forms.needs_values {
            RenameByName::WithinSlot
        } else {
            RenameByName::WithinPartition
        });
        // A Redis may not know the request, or compute another result.
        let needs_values = forms.has_scopes || forms.needs_values || self.tap.is_some();
        self.keyspace.allow_derived_effects(!needs_values);
    }
}
