//! Chooses whether a logged effect contains the resulting value or only names its source keys. That depends on the
//! consumers of the effects.

use super::{Store, Stores};
use crate::base::Env;
use kevy_config::Settings;
use kevy_engine::keyspace::RenameByName;

/// The consumers of a store's effects, other than the log and Redis replicas.
#[derive(Debug, Default)]
pub(super) struct EffectForms {
    /// Whether scopes or the change feed are on. Their consumers filter effects by key, so they may lack a source key.
    is_filtered: bool,
    /// Whether replication is enabled, so that a replica may connect at any time.
    replicates: bool,
    /// Whether a consumer needs full values: a program that reads the stream without the capability `derive`.
    needs_values: bool,
}

impl EffectForms {
    pub(super) fn configure(&mut self, settings: &Settings) {
        self.is_filtered = settings.has_scopes() || settings.persistence.changes;
        self.replicates = settings.replicates();
    }
}

impl Stores {
    /// Chooses whether the next flush or `SWAPDB` of some key prefixes (scopes) is logged as one command or key by key. Some replicas
    /// need the latter. All stores must use the same form, so one store that needs it decides for all.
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
    /// Sets whether effects must contain full values, because some replica cannot compute a key from other keys.
    pub(crate) fn set_needs_values(&mut self, needs_values: bool) {
        self.forms.needs_values = needs_values;
        self.choose_effect_forms();
    }

    pub(super) fn choose_effect_forms(&mut self) {
        let forms = &self.forms;
        self.keyspace.set_rename_by_name(if forms.is_filtered {
            RenameByName::Never
        } else if forms.replicates || forms.needs_values {
            RenameByName::WithinSlot
        } else {
            RenameByName::WithinPartition
        });
        let needs_values = forms.is_filtered || forms.needs_values;
        self.keyspace.allow_derived_effects(!needs_values);
        self.keyspace.derive_for_redis(self.tap.is_some());
    }
}
