//! Evaluates a path, within a budget.

use super::patterns::Patterns;
use super::{Condition, Operand, Operator, Selector};
use crate::limits::PATH_TOO_COMPLEX;
use crate::packed::MAX_ITEMS;
use crate::{Budget, Kind, MAX_DEPTH, Value};
use core::cmp::Ordering;
use kevy_proto::resp::ErrorReply;
use smallvec::SmallVec;

/// How deeply the evaluation may recurse. Filters can start again at the root, so the document's depth is no bound.
const MAX_RECURSION: usize = 3 * MAX_DEPTH;
/// What a match costs beyond the length of its location, since the caller stores it.
const MATCH_STEPS: usize = 4;

pub(super) type Location = SmallVec<[u32; 6]>;

/// Receives a matching value and its location.
type Found<'f, 'v> = &'f mut dyn FnMut(Value<'v>, &[u32]);

/// Passes each match to `found`. Returns whether a filter was applied to anything but an array.
pub(super) fn walk<'v>(
    selectors: &[Selector<'_>],
    root: Value<'v>,
    budget: &mut Budget,
    found: Found<'_, 'v>,
) -> Result<bool, ErrorReply> {
    let mut walk = Walk {
        root,
        budget,
        location: Location::new(),
        recursion: 0,
        patterns: Patterns::default(),
        filters_non_array: false,
    };
    walk.follow(root, selectors, found)?;
    Ok(walk.filters_non_array)
}

struct Walk<'b, 'v> {
    root: Value<'v>,
    budget: &'b mut Budget,
    location: Location,
    recursion: usize,
    patterns: Patterns,
    filters_non_array: bool,
}

impl<'v> Walk<'_, 'v> {
    fn follow(
        &mut self,
        value: Value<'v>,
        selectors: &[Selector<'_>],
        found: Found<'_, 'v>,
    ) -> Result<(), ErrorReply> {
        let Some((selector, rest)) = selectors.split_first() else {
            found(value, &self.location);
            return self.budget.spend(MATCH_STEPS + self.location.len() / 4);
        };
        self.descend()?;
        match selector {
            Selector::Name(_) | Selector::Index(_) => self.pick(value, selector, rest, found)?,
            Selector::Union(choices) => {
                for choice in choices {
                    self.pick(value, choice, rest, found)?;
                }
            }
            Selector::Slice { start, end, step } if value.kind() == Kind::Array => {
                let positions = position_of(*start, value)..position_of(*end, value);
                self.budget.spend(lookup_steps(value) + positions.len())?;
                for (position, (_, element)) in positions
                    .clone()
                    .zip(value.items_from(positions.start))
                    .step_by(*step)
                {
                    self.enter(position, element, rest, found)?;
                }
            }
            Selector::Slice { .. } => {}
            Selector::Wildcard => self.enter_all(value, None, rest, found)?,
            Selector::Descendants => {
                self.follow(value, rest, found)?;
                self.budget.spend(value.len())?;
                // Only a filter can select anything from a scalar.
                let visits_scalars = matches!(rest, [Selector::Filter(_), ..]);
                for (position, (_, item)) in value.items().enumerate() {
                    if visits_scalars || !item.is_empty() {
                        self.enter(position, item, selectors, found)?;
                    }
                }
            }
            Selector::Filter(condition) if value.kind().has_items() => {
                self.filters_non_array |= value.kind() == Kind::Object;
                self.enter_all(value, Some(condition), rest, found)?;
            }
            // Redis applies a filter to a scalar itself.
            Selector::Filter(condition) => {
                self.filters_non_array = true;
                if self.holds(condition, value)? {
                    self.follow(value, rest, found)?;
                }
            }
        }
        self.recursion -= 1;
        Ok(())
    }

    /// Pays for a recursive call.
    #[inline]
    fn descend(&mut self) -> Result<(), ErrorReply> {
        self.recursion += 1;
        if self.recursion > MAX_RECURSION {
            return Err(PATH_TOO_COMPLEX);
        }
        self.budget.spend(1)
    }

    #[inline]
    fn enter(
        &mut self,
        position: usize,
        item: Value<'v>,
        rest: &[Selector<'_>],
        found: Found<'_, 'v>,
    ) -> Result<(), ErrorReply> {
        self.location.push(position as u32);
        self.follow(item, rest, found)?;
        self.location.pop();
        Ok(())
    }

    fn enter_all(
        &mut self,
        value: Value<'v>,
        condition: Option<&Condition<'_>>,
        rest: &[Selector<'_>],
        found: Found<'_, 'v>,
    ) -> Result<(), ErrorReply> {
        for (position, (_, item)) in value.items().enumerate() {
            if condition.map_or(Ok(true), |condition| self.holds(condition, item))? {
                self.enter(position, item, rest, found)?;
            }
        }
        Ok(())
    }

    #[inline]
    fn pick(
        &mut self,
        value: Value<'v>,
        selector: &Selector<'_>,
        rest: &[Selector<'_>],
        found: Found<'_, 'v>,
    ) -> Result<(), ErrorReply> {
        match self.look_up(value, selector)? {
            Some((position, item)) => self.enter(position, item, rest, found),
            None => Ok(()),
        }
    }

    /// The position and value of the item that a name or an index selects.
    #[inline]
    fn look_up(
        &mut self,
        value: Value<'v>,
        selector: &Selector<'_>,
    ) -> Result<Option<(usize, Value<'v>)>, ErrorReply> {
        self.budget.spend(lookup_steps(value))?;
        Ok(match (selector, value.kind()) {
            (Selector::Name(name), Kind::Object) => {
                self.budget.spend_bytes(name.len())?;
                value.member(name)
            }
            (Selector::Index(index), Kind::Array) => {
                let position = position_of(*index, value);
                value.item(position).map(|(_, element)| (position, element))
            }
            _ => None,
        })
    }

    fn holds(&mut self, condition: &Condition<'_>, current: Value<'v>) -> Result<bool, ErrorReply> {
        self.descend()?;
        let holds = match condition {
            Condition::Any(parts) => self.any_is(true, parts, current)?,
            Condition::All(parts) => !self.any_is(false, parts, current)?,
            Condition::Exists(operand) => self.evaluate(operand, current)?.is_some(),
            Condition::Compare(left, operator, right) => match (
                self.evaluate(left, current)?,
                self.evaluate(right, current)?,
            ) {
                // Redis never matches a literal against a pattern.
                _ if *operator == Operator::Matches && matches!(left, Operand::Literal(_)) => false,
                (Some(left), Some(right)) => self.compare(left, *operator, right)?,
                _ => *operator == Operator::NotEqual,
            },
        };
        self.recursion -= 1;
        Ok(holds)
    }

    fn any_is(
        &mut self,
        wanted: bool,
        parts: &[Condition<'_>],
        current: Value<'v>,
    ) -> Result<bool, ErrorReply> {
        for part in parts {
            if self.holds(part, current)? == wanted {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The value of an operand. As in Redis, a path has one only if it matches exactly once.
    #[inline]
    fn evaluate<'o>(
        &mut self,
        operand: &'o Operand<'_>,
        current: Value<'v>,
    ) -> Result<Option<Value<'o>>, ErrorReply>
    where
        'v: 'o,
    {
        let (start, selectors) = match operand {
            Operand::Literal(literal) => return Ok(Some(literal.root())),
            Operand::Current(selectors) => (current, selectors),
            Operand::Root(selectors) => (self.root, selectors),
        };
        match &selectors[..] {
            [] => Ok(Some(start)),
            [only] if only.is_definite() => Ok(self.look_up(start, only)?.map(|(_, item)| item)),
            _ => {
                let (mut count, mut last) = (0_usize, None);
                self.follow(start, selectors, &mut |value, _| {
                    (count, last) = (count + 1, Some(value));
                })?;
                Ok(last.filter(|_| count == 1))
            }
        }
    }

    fn compare(
        &mut self,
        left: Value<'_>,
        operator: Operator,
        right: Value<'_>,
    ) -> Result<bool, ErrorReply> {
        let bytes = left.memory_bytes().min(right.memory_bytes());
        if left.kind().has_items() && left.len() == right.len() {
            self.budget.spend(bytes)?;
        } else {
            self.budget.spend_bytes(bytes)?;
        }
        let order = order(left, right);

        let is_equal = || order.map_or_else(|| left == right, Ordering::is_eq);
        Ok(match operator {
            Operator::Equal => is_equal(),
            Operator::NotEqual => !is_equal(),
            Operator::Less => order.is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
            Operator::Greater => order.is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
            Operator::Matches => match (left.as_string(), right.as_string()) {
                (Some(text), Some(pattern)) => {
                    self.patterns.is_match(pattern, text, self.budget)?
                }
                _ => false,
            },
        })
    }
}

/// Orders two numbers, or two other scalars of one type.
fn order(left: Value<'_>, right: Value<'_>) -> Option<Ordering> {
    match left.kind() {
        Kind::Integer | Kind::Float => left.as_number()?.compare(right.as_number()?),
        Kind::String => Some(left.as_string()?.cmp(right.as_string()?)),
        Kind::Null | Kind::Boolean => {
            (left.kind() == right.kind()).then(|| left.is_true().cmp(&right.is_true()))
        }
        Kind::Array | Kind::Object => None,
    }
}

/// Resolves an index that may count from the end. As in Redis, one before the start means the first element.
fn position_of(index: i64, array: Value<'_>) -> usize {
    let len = array.len() as i64;
    (if index < 0 { index + len } else { index }).clamp(0, len) as usize
}

/// The cost of finding one item, which skips the earlier items of its chunk.
fn lookup_steps(parent: Value<'_>) -> usize {
    1 + parent.len().min(MAX_ITEMS) / 8
}
