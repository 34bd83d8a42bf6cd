//! Parses `KNN` and `VECTOR_RANGE`.

use super::parse::Parser;
use super::{Node, VectorClause};
use crate::Result;
use crate::definition::FieldKind;
use crate::limits::{MAX_RESULTS, check};
use crate::text::unescape;
use crate::vector::Tuning;
use crate::words::{integer, invalid, keyword, named, non_negative, quote};
use kevy_proto::resp::ErrorReply;

/// The values of `HYBRID_POLICY`, and whether each compares all candidates instead of searching the HNSW graph.
const POLICIES: &[(&str, bool)] = &[("ADHOC_BF", true), ("BATCHES", false)];

impl Parser<'_> {
    /// Reads what follows `=>[`, and returns the number of neighbours.
    pub(super) fn knn(&mut self) -> Result<usize> {
        self.scanner.expect("KNN")?;
        let count = integer(&self.argument()?, "KNN")?;
        check("KNN", count, MAX_RESULTS)?;
        self.scanner.expect("@")?;
        let name = self.scanner.word()?;
        let clause = self.add_clause(name, f64::INFINITY)?;
        while !self.scanner.accept("]") {
            let (option, value) = (self.scanner.word()?, self.argument()?);
            self.set_vector_option(clause, option, &value)?;
        }
        self.attributes(&mut |parser, option, value| {
            parser.set_vector_option(clause, option, value)
        })?;
        self.vectors[clause]
            .name
            .get_or_insert_with(|| [b"__", &*unescape(name), b"_score"].concat());
        Ok(count)
    }

    /// Reads what follows `@field:[VECTOR_RANGE`.
    pub(super) fn vector_range(&mut self, name: &[u8]) -> Result<Node> {
        let radius = non_negative(&self.argument()?, "VECTOR_RANGE")?;
        self.add_clause(name, radius).map(Node::VectorRange)
    }

    /// Reads the parameter that holds the query vector, and returns the new clause's position in `vectors`.
    fn add_clause(&mut self, name: &[u8], radius: f64) -> Result<usize> {
        let field = self.resolve(name, "VECTOR")?;
        let Some((field, FieldKind::Vector(space, _))) =
            field.map(|field| (field, self.context.definition.fields()[field].kind()))
        else {
            return Err(self.scanner.error());
        };
        self.scanner.peek();
        let blob = self.parameter()?.ok_or_else(|| self.scanner.error())?;
        let target = space.encode(blob).ok_or_else(|| {
            let (size, expected) = (blob.len(), space.blob_bytes());
            let fault = if size == expected {
                "has a number that is not finite".to_owned()
            } else {
                format!("blob size ({size}) does not match index's expected size ({expected})")
            };
            ErrorReply::Other(
                format!("Error parsing vector similarity query: query vector {fault}.").into(),
            )
        })?;
        self.vectors.push(VectorClause {
            field,
            target,
            radius,
            tuning: Tuning::default(),
            name: None,
        });
        Ok(self.vectors.len() - 1)
    }

    pub(super) fn set_vector_option(
        &mut self,
        clause: usize,
        option: &[u8],
        value: &[u8],
    ) -> Result<()> {
        let VectorClause {
            field,
            radius,
            tuning,
            name,
            ..
        } = &mut self.vectors[clause];
        let has_graph = matches!(
            self.context.definition.fields()[*field].kind(),
            FieldKind::Vector(_, Some(_))
        );
        let is_knn = radius.is_infinite();
        match &*keyword(option) {
            b"AS" | b"YIELD_DISTANCE_AS" => *name = Some(value.to_vec()),
            b"EF_RUNTIME" if has_graph && is_knn => {
                tuning.ef_runtime = Some(integer(value, "EF_RUNTIME")?);
            }
            b"EPSILON" if has_graph && !is_knn => {
                tuning.epsilon = Some(non_negative(value, "EPSILON")?);
            }
            b"BATCH_SIZE" if is_knn => tuning.min_width = integer(value, "BATCH_SIZE")?,
            b"HYBRID_POLICY" if is_knn => {
                tuning.scans =
                    Some(named(POLICIES, value).ok_or_else(|| invalid("HYBRID_POLICY"))?);
            }
            _ => {
                return Err(quote(
                    "Error parsing vector similarity parameters: Invalid option `",
                    option,
                    "`",
                ));
            }
        }
        Ok(())
    }
}
