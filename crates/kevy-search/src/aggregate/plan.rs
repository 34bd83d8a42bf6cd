//! Compiles the parsed steps of `FT.AGGREGATE` into executable stages, resolving each `@name` to a position in a row.

use super::group::Grouping;
use super::reducer::Reducer;
use super::step::Reduction;
use super::{Arrangement, Expression, Pipeline, Stage, Step};
use crate::Result;
use crate::definition::Definition;
use crate::limits::{MAX_FIELDS, MAX_STAGES, check};
use crate::row::{Measure, Origin, Projection};
use crate::words::{Words, quote};
use kevy_proto::resp::ErrorReply;
use std::sync::Arc;

/// The rows that a final `SORTBY` keeps if it has no `MAX` or `LIMIT`, as in Redis.
const DEFAULT_SORTED_ROWS: usize = 10;

struct Planner<'a> {
    definition: &'a Definition,
    pipeline: Pipeline,
    /// The columns that the rows have at the step that is being compiled.
    current: Projection,
    /// The columns to load from the documents. It is set at the first `GROUPBY`, whose output has other columns.
    loaded: Option<Arc<Projection>>,
}

impl Pipeline {
    /// Compiles `steps`. Returns the columns to load for each document, starting with the query's vector `distances`, and the pipeline.
    /// Unless it has a cursor, that gives at most `most_rows`.
    pub(crate) fn new(
        definition: &Definition,
        distances: Projection,
        steps: &[Step<'_>],
        most_rows: usize,
    ) -> Result<(Arc<Projection>, Self)> {
        check("Number of steps", steps.len(), MAX_STAGES)?;
        let mut planner = Planner {
            definition,
            pipeline: Self::default(),
            current: distances,
            loaded: None,
        };
        if steps.iter().any(|step| matches!(step, Step::AddScores)) {
            planner
                .current
                .add(b"__score", Origin::Measure(Measure::Score))?;
        }
        for step in steps {
            if let Step::Limit(page) = step {
                check("LIMIT", page.len(), most_rows)?;
                check("OFFSET", page.start, most_rows)?;
            }
            planner.add(step)?;
        }
        if let Some(Stage::Arrange(last)) = planner
            .pipeline
            .stages
            .iter_mut()
            .rfind(|stage| !stage.is_per_row())
        {
            last.page.get_or_insert(0..DEFAULT_SORTED_ROWS);
        }
        if most_rows < usize::MAX && planner.pipeline.cursor.is_none() {
            planner.pipeline.stages.push(Stage::Arrange(Arrangement {
                keys: Vec::new(),
                page: Some(0..most_rows),
            }));
        }
        planner.pipeline.output = planner.replace_properties(Projection::default());
        let (loaded, mut pipeline) = (planner.loaded.unwrap_or_default(), planner.pipeline);
        pipeline.plan_streaming(&loaded);
        Ok((loaded, pipeline))
    }

    /// Finds the stages that the shards run, and the values that those need.
    fn plan_streaming(&mut self, loaded: &Projection) {
        self.leading = (self.stages.iter())
            .take_while(|stage| stage.is_per_row())
            .count();
        let mut slots = Vec::new();
        for stage in self.stages.iter().take(self.leading + 1) {
            match stage {
                Stage::Apply(_, expression) | Stage::Filter(expression) => {
                    expression.add_slots(&mut slots);
                }
                Stage::Group(grouping) => slots.extend(grouping.input_slots()),
                Stage::Arrange(arrangement) => {
                    slots.extend(arrangement.keys.iter().map(|(slot, _)| slot));
                }
            }
        }
        slots.sort_unstable();
        slots.dedup();
        (self.content_slots, self.known_slots) = slots
            .into_iter()
            .partition(|slot| loaded.needs_content(*slot));
    }
}

impl Planner<'_> {
    fn add(&mut self, step: &Step<'_>) -> Result<()> {
        match step {
            Step::LoadAll | Step::Load(_) if self.loaded.is_some() => {
                return Err(ErrorReply::text("LOAD cannot follow GROUPBY"));
            }
            Step::LoadAll => self.current.load_all(),
            &Step::Load(mut words) => {
                while let Some(source) = words.next().map(bare) {
                    self.current
                        .load(self.definition, source, words.alias()?.unwrap_or(source))?;
                }
            }
            Step::Apply { expression, name } => {
                let expression = Expression::parse(expression, &mut |name| self.resolve(name))?;
                self.pipeline.stages.push(Stage::Apply(
                    self.current.add(name, Origin::Computed)?,
                    expression,
                ));
            }
            Step::Filter(expression) => {
                let expression = Expression::parse(expression, &mut |name| self.resolve(name))?;
                self.pipeline.stages.push(Stage::Filter(expression));
            }
            Step::Group(keys, reductions) => self.group(*keys, reductions)?,
            &Step::Sort(mut words, max) => {
                let mut keys = Vec::new();
                while let Some(name) = words.next() {
                    keys.push((self.resolve(name)?, words.is_descending()));
                    check("SORTBY", keys.len(), MAX_FIELDS)?;
                }
                let page = (max > 0).then_some(0..max);
                match self.pipeline.stages.last_mut() {
                    Some(Stage::Arrange(last)) if last.keys.is_empty() => {
                        *last = Arrangement {
                            keys,
                            page: page.or(last.page.take()),
                        }
                    }
                    _ => self
                        .pipeline
                        .stages
                        .push(Stage::Arrange(Arrangement { keys, page })),
                }
            }
            Step::Limit(page) => match self
                .pipeline
                .stages
                .iter_mut()
                .rfind(|stage| !matches!(stage, Stage::Apply(..)))
            {
                Some(Stage::Arrange(last)) => last.page = Some(page.clone()),
                _ => self.pipeline.stages.push(Stage::Arrange(Arrangement {
                    keys: Vec::new(),
                    page: Some(page.clone()),
                })),
            },
            Step::AddScores => self.pipeline.adds_scores = true,
            Step::Cursor(options) => self.pipeline.cursor = Some(*options),
        }
        Ok(())
    }

    /// The position of the column `name` in a row. Before the first `GROUPBY`, a field of the schema is loaded when it is first used.
    fn resolve(&mut self, name: &[u8]) -> Result<usize> {
        let name = bare(name);
        if let Some(slot) = self.current.slot(name) {
            return Ok(slot);
        }
        let field = self.definition.field(name);
        if self.loaded.is_some()
            || !(field.is_some() || self.current.loads_all() || name == b"__key")
        {
            return Err(quote("Property `", name, "` not loaded nor in pipeline"));
        }
        let mut origin = Origin::of(self.definition, name);
        if let Origin::Stored { is_folded, .. } = &mut origin {
            *is_folded =
                !self.current.loads_all() && field.is_some_and(|(_, field)| field.is_normalized());
        }
        self.current.add(name, origin)
    }

    fn group(&mut self, keys: Words<'_>, reductions: &[Reduction<'_>]) -> Result<()> {
        let mut output = Projection::default();
        let mut declare = |name: &[u8]| match output.slot(name) {
            Some(_) => Err(quote("Property `", name, "` specified more than once")),
            None => output.add(name, Origin::Computed),
        };
        let mut grouping = Grouping::default();
        for name in keys.iter() {
            declare(bare(name))?;
            grouping.keys.push(self.resolve(name)?);
        }
        for Reduction {
            function,
            arguments,
            alias,
        } in reductions
        {
            let listed = arguments.iter().map(bare).collect::<Vec<_>>().join(&b',');
            declare(
                alias.unwrap_or(
                    &[b"__generated_alias", *function, &listed]
                        .concat()
                        .to_ascii_lowercase(),
                ),
            )?;
            grouping
                .reducers
                .push(Reducer::parse(function, *arguments, &mut |name| {
                    self.resolve(name)
                })?);
        }
        self.replace_properties(output);
        self.pipeline.stages.push(Stage::Group(grouping));
        Ok(())
    }

    /// Starts a new set of columns, `next`, at a `GROUPBY` or at the end of the pipeline, and returns the previous set. No `APPLY` can add
    /// to that set any more, so the stage that creates its rows (the previous `GROUPBY`, or else document loading) now learns how wide
    /// they are.
    fn replace_properties(&mut self, next: Projection) -> Arc<Projection> {
        let ended = Arc::new(std::mem::replace(&mut self.current, next));
        match self
            .pipeline
            .stages
            .iter_mut()
            .rfind(|stage| matches!(stage, Stage::Group(_)))
        {
            Some(Stage::Group(grouping)) => grouping.slots = ended.len(),
            _ => self.loaded = Some(ended.clone()),
        }
        ended
    }
}

/// A property's name without its optional `@`.
fn bare(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}
