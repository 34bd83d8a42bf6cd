//! Evaluates a path, within a budget.

use super::{Condition, Matches, Operand, Operator, Selector, patterns};
use crate::limits::PATH_TOO_DEEP;
use crate::packed::MAX_ITEMS;
use crate::{Budget, Kind, MAX_DEPTH, Value};
use core::cmp::Ordering;
use kevy_proto::resp::ErrorReply;
use smallvec::SmallVec;

/// How deeply the evaluation may recurse. Filters can start again at the root, so the document's depth is no bound.
const MAX_RECURSION: usize = 3 * MAX_DEPTH;
/// What a match costs beyond the length of its location, since the caller stores it.
const MATCH_STEPS: usize = 4;
/// The memory of one value of a filter's operand, in a list that grows by doubling.
const OPERAND_BYTES: usize = 2 * size_of::<Value<'_>>();
/// Up to this many matches are stored while the path is followed. More are counted first, and stored in a second pass.
const STORED_AT_ONCE: usize = 4096;
/// The steps between two calls of a walk's `check`.
const STEPS_PER_CHECK: usize = 16 * 1024;

pub(super) type Location = SmallVec<[u32; 6]>;

/// Receives a matching value and its location.
type Found<'f, 'v> = &'f mut dyn FnMut(Value<'v>, &[u32], &mut Budget) -> Result<(), ErrorReply>;

pub(super) struct Walk<'b, 'v> {
    root: Value<'v>,
    budget: &'b mut Budget,
    check: &'b dyn Fn() -> Result<(), ErrorReply>,
    /// The spent steps at which `check` is called next.
    next_check: usize,
    location: Location,
    recursion: usize,
    has_unportable_filter: bool,
}

impl<'b, 'v> Walk<'b, 'v> {
    #[inline]
    pub(super) fn new(
        root: Value<'v>,
        budget: &'b mut Budget,
        check: &'b dyn Fn() -> Result<(), ErrorReply>,
    ) -> Self {
        Self {
            root,
            next_check: budget.spent_steps() + STEPS_PER_CHECK,
            budget,
            check,
            location: Location::new(),
            recursion: 0,
            has_unportable_filter: false,
        }
    }

    /// Whether some version of Redis may have read a filter differently: it was applied to anything but an array, or one of its paths had
    /// several matches.
    pub(super) fn has_unportable_filter(&self) -> bool {
        self.has_unportable_filter
    }

    /// Returns what `keep` makes of each match, its location and its number, and the number of matches. Each is charged with `bytes`.
    ///
    /// A long list is allocated only once all of it is paid for, so a path that is refused takes next to no memory.
    #[inline]
    pub(super) fn collect<T>(
        &mut self,
        selectors: &[Selector<'_>],
        bytes: impl Fn(&[u32]) -> usize,
        keep: impl Fn(Value<'v>, &[u32], usize) -> Option<T>,
    ) -> Result<(SmallVec<[T; 1]>, usize), ErrorReply> {
        let (mut list, mut matches, before) = (SmallVec::new(), 0, self.budget.spent_steps());
        self.follow(self.root, selectors, &mut |value, location, budget| {
            if matches < STORED_AT_ONCE
                && let Some(item) = keep(value, location, matches)
            {
                list.push(item);
            }
            matches += 1;
            budget.allocate(bytes(location))
        })?;
        if matches > STORED_AT_ONCE {
            self.budget.allow_again(before);
            (list, matches) = (SmallVec::with_capacity(matches), 0);
            self.follow(self.root, selectors, &mut |value, location, _| {
                list.extend(keep(value, location, matches));
                matches += 1;
                Ok(())
            })?;
        }
        Ok((list, matches))
    }

    fn follow(
        &mut self,
        value: Value<'v>,
        selectors: &[Selector<'_>],
        found: Found<'_, 'v>,
    ) -> Result<(), ErrorReply> {
        let Some((selector, rest)) = selectors.split_first() else {
            self.budget.spend(MATCH_STEPS + self.location.len() / 4)?;
            return found(value, &self.location, self.budget);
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
                self.has_unportable_filter |= value.kind() == Kind::Object;
                self.enter_all(value, Some(condition), rest, found)?;
            }
            // Redis applies a filter to a scalar itself.
            Selector::Filter(condition) => {
                self.has_unportable_filter = true;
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
            return Err(PATH_TOO_DEEP);
        }
        if self.budget.spent_steps() >= self.next_check {
            self.next_check = self.budget.spent_steps().saturating_add(STEPS_PER_CHECK);
            (self.check)()?;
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
            Condition::Exists(operand) => {
                let values = self.evaluate(operand, current)?;
                self.release(&values);
                !values.is_empty()
            }
            // Redis never matches a literal against a pattern.
            Condition::Compare(Operand::Literal(_), Operator::Matches, _) => false,
            Condition::Compare(left, operator, right) => {
                let lefts = self.evaluate(left, current)?;
                let rights = self.evaluate(right, current)?;
                let holds = self.any_pair(&lefts, *operator, &rights)?;
                self.release(&lefts);
                self.release(&rights);
                holds
            }
        };
        self.recursion -= 1;
        Ok(holds)
    }

    /// Whether the comparison holds for any two values. What is absent only differs from everything.
    #[inline]
    fn any_pair(
        &mut self,
        lefts: &[Value<'_>],
        operator: Operator,
        rights: &[Value<'_>],
    ) -> Result<bool, ErrorReply> {
        if let ([left], [right]) = (lefts, rights) {
            return self.compare(*left, operator, *right);
        } else if lefts.is_empty() || rights.is_empty() {
            return Ok(operator == Operator::NotEqual);
        }
        for left in lefts {
            for right in rights {
                self.descend()?;
                self.recursion -= 1;
                if self.compare(*left, operator, *right)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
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

    /// The values of an operand, which the caller must pass to [`Self::release`].
    #[inline]
    fn evaluate<'o>(
        &mut self,
        operand: &'o Operand<'_>,
        current: Value<'v>,
    ) -> Result<Matches<'o>, ErrorReply>
    where
        'v: 'o,
    {
        let one = |value| Matches::from_buf([value]);
        let (start, selectors) = match operand {
            Operand::Literal(literal) => return Ok(one(literal.root())),
            Operand::Current(selectors) => (current, selectors),
            Operand::Root(selectors) => (self.root, selectors),
        };
        match &selectors[..] {
            [] => Ok(one(start)),
            [only] if only.is_definite() => {
                Ok((self.look_up(start, only)?).map_or_else(Matches::new, |(_, item)| one(item)))
            }
            _ => {
                let mut values = Matches::new();
                self.follow(start, selectors, &mut |value, _, budget| {
                    if !values.is_empty() {
                        budget.allocate(OPERAND_BYTES)?;
                    }
                    values.push(value);
                    Ok(())
                })?;
                self.has_unportable_filter |= values.len() > 1;
                Ok(values)
            }
        }
    }

    #[inline]
    fn release(&mut self, values: &[Value<'_>]) {
        if values.len() > 1 {
            self.budget.release(OPERAND_BYTES * (values.len() - 1));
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
                (Some(text), Some(pattern)) => patterns::is_match(pattern, text, self.budget)?,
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
