//! Imports the definitions of search indexes. The server builds the indexes when it starts.

use super::Loader;
use kevy_log::Effect;
use kevy_proto::resp::RequestBuffer;

impl Loader {
    /// Applies a command that defines or changes a search index. If kevy cannot apply it, that is only reported, since no key depends on
    /// it.
    pub(super) fn define_index(&mut self, request: &RequestBuffer) {
        if self.chosen.is_some_and(|database| database != 0) {
            return self.report.not_kept("search indexes of database 0");
        }
        let applied = self.keyspace.in_database(0, |keyspace| {
            self.replayer.apply_effect(
                keyspace,
                &mut self.effects,
                Effect::parse(request.args())?,
                self.now,
            )
        });
        if let Err(error) = applied {
            let [command, name] = [0, 1].map(|at| request.args().at(at).escape_ascii());
            self.report
                .not_kept(&format!("{command} \"{name}\" ({error})"));
        }
    }
}
