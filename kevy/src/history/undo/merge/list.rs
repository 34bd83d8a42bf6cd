//! Merges a list. Its elements have no names, so each is followed from its push to its removal.

use super::{Plan, Present, Step, Writer};
use crate::client::{items, text};
use bytes::Bytes;
use kevy_proto::resp::Args;
use std::collections::{HashMap, VecDeque};

/// The ends of a list that the application uses, as pairs of the left and the right one.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::history::undo) struct Ends {
    pushed: [bool; 2],
    popped: [bool; 2],
}

impl Ends {
    /// Whether an effect tells something about the ends.
    pub(in crate::history::undo) fn are_used_by(request: Args<'_>) -> bool {
        matches!(request.at(0), b"LPUSH" | b"RPUSH" | b"LPOP" | b"RPOP")
    }

    /// Takes a push or a pop.
    pub(in crate::history::undo) fn note(&mut self, request: Args<'_>) {
        let ends = if request.at(0).ends_with(b"POP") {
            &mut self.popped
        } else {
            &mut self.pushed
        };
        ends[usize::from(request.at(0).starts_with(b"R"))] = true;
    }

    /// Whether the oldest elements belong at the left. That is the end that is popped, or else the one that is not pushed.
    fn is_front_left(self) -> Option<bool> {
        match (self.popped, self.pushed) {
            ([left, right], _) if left != right => Some(left),
            ([false, false], [left, right]) if left != right => Some(right),
            _ => None,
        }
    }
}

struct Item {
    value: Bytes,
    /// The place that the element would have if none had been removed. It grows from left to right.
    rank: i64,
    /// A chosen effect has added it.
    is_unwanted: bool,
}

#[derive(Default)]
pub(super) struct List {
    items: VecDeque<Item>,
    /// The ranks of the elements that chosen effects have removed, by value.
    lost: HashMap<Bytes, Vec<i64>>,
    /// The lowest and the highest rank so far.
    ranks: (i64, i64),
    /// `items` has all effects so far. Otherwise chosen ones have changed the list in other ways than by its usual commands.
    is_current: bool,
}

fn values(present: &mut Present<'_>) -> Vec<Bytes> {
    items(&present.ask(b"LRANGE", &[b"0", b"-1"]))
        .iter()
        .map(text)
        .collect()
}

impl List {
    pub(super) fn of(old: &mut Present<'_>) -> Self {
        let mut list = Self::default();
        for value in values(old) {
            list.push(false, value, Writer::Application);
        }
        list
    }

    /// Catches up with the present value. What it lacks is lost, and what it has besides is unwanted.
    fn compare(&mut self, present: &mut Present<'_>) {
        if std::mem::replace(&mut self.is_current, true) {
            return;
        }
        let mut known = HashMap::<_, VecDeque<_>>::new();
        for item in std::mem::take(&mut self.items) {
            known.entry(item.value.clone()).or_default().push_back(item);
        }
        for value in values(present) {
            let rank = self.items.back().map_or(self.ranks.0, |last| last.rank);
            let item = known.get_mut(&value).and_then(VecDeque::pop_front);
            self.items.push_back(item.unwrap_or(Item {
                value,
                rank,
                is_unwanted: true,
            }));
        }
        known
            .into_values()
            .flatten()
            .for_each(|item| self.remove(item, Writer::Chosen));
    }

    /// Notes that `writer` adds an element.
    fn item(&mut self, value: Bytes, rank: i64, writer: Writer) -> Item {
        let may_restore = matches!(writer, Writer::ThisUndo | Writer::AnyUndo);
        let is_restored = may_restore && self.lost.get_mut(&value).and_then(Vec::pop).is_some();
        Item {
            value,
            rank,
            is_unwanted: writer.is_reversed() && !is_restored,
        }
    }

    fn push(&mut self, is_left: bool, value: Bytes, writer: Writer) {
        if is_left {
            self.ranks.0 -= 1;
            let item = self.item(value, self.ranks.0, writer);
            self.items.push_front(item);
        } else {
            self.ranks.1 += 1;
            let item = self.item(value, self.ranks.1, writer);
            self.items.push_back(item);
        }
    }

    /// Notes that `writer` has removed an element.
    fn remove(&mut self, item: Item, writer: Writer) {
        if item.is_unwanted {
            return;
        }
        // An undo removes by value, so it may take an equal element in place of the unwanted one.
        let is_equal = |other: &&mut Item| other.is_unwanted && other.value == item.value;
        if matches!(writer, Writer::ThisUndo | Writer::AnyUndo)
            && let Some(other) = self.items.iter_mut().find(is_equal)
        {
            other.is_unwanted = false;
        } else if writer.is_reversed() {
            self.lost.entry(item.value).or_default().push(item.rank);
        }
    }

    /// Takes an effect before it is applied. `request` is `None` if it replaces or deletes the whole value.
    pub(super) fn take(
        &mut self,
        request: Option<Args<'_>>,
        writer: Writer,
        present: &mut Present<'_>,
    ) {
        self.compare(present);
        let Some(request) = request else {
            self.is_current = false;
            return;
        };
        let (word, length) = (
            |at| Bytes::copy_from_slice(request.at(at)),
            self.items.len() as i64,
        );
        let number = |at| str::from_utf8(request.at(at)).ok()?.parse::<i64>().ok();
        let index =
            |at| number(at).map_or(0, |index| if index < 0 { index + length } else { index });
        let is_left = request.at(0).starts_with(b"L");
        let count = number(2).unwrap_or(1).clamp(0, length) as usize;
        let removed: Vec<_> = match request.at(0) {
            b"LPUSH" | b"RPUSH" => {
                return (2..request.len()).for_each(|at| self.push(is_left, word(at), writer));
            }
            b"LPOP" => self.items.drain(..count).collect(),
            b"RPOP" => self.items.drain(length as usize - count..).collect(),
            b"LTRIM" => {
                let tail = self
                    .items
                    .split_off(index(3).saturating_add(1).clamp(0, length) as usize);
                self.items
                    .drain(..(index(2).max(0) as usize).min(self.items.len()))
                    .chain(tail)
                    .collect()
            }
            b"LREM" => self.take_equal(request.at(3), number(2).unwrap_or(0)),
            b"LSET" => {
                let at = index(2) as usize;
                let rank = self.items.get(at).map(|old| old.rank);
                let item = rank.map(|rank| self.item(word(3), rank, writer));
                item.map(|item| std::mem::replace(&mut self.items[at], item))
                    .into_iter()
                    .collect()
            }
            b"LINSERT" => {
                if let Some(at) = self.items.iter().position(|it| it.value == request.at(3)) {
                    let item = self.item(word(4), self.items[at].rank, writer);
                    self.items.insert(
                        at + usize::from(request.at(2).eq_ignore_ascii_case(b"AFTER")),
                        item,
                    );
                }
                return;
            }
            // The effect is an `LMOVE` within the list.
            _ => {
                match [3, 4].map(|at| request.at(at).eq_ignore_ascii_case(b"LEFT")) {
                    [true, false] => self.items.rotate_left(usize::from(length > 0)),
                    [false, true] => self.items.rotate_right(usize::from(length > 0)),
                    _ => {}
                }
                return;
            }
        };
        removed
            .into_iter()
            .for_each(|item| self.remove(item, writer));
    }

    /// Takes the elements out that `LREM` with this `count` removes.
    fn take_equal(&mut self, value: &[u8], count: i64) -> Vec<Item> {
        let most = if count == 0 {
            usize::MAX
        } else {
            count.unsigned_abs() as usize
        };
        let equal = (0..self.items.len()).filter(|at| self.items[*at].value == value);
        let mut found: Vec<_> = if count < 0 {
            equal.rev().take(most).collect()
        } else {
            equal.take(most).collect()
        };
        found.sort_unstable();
        found
            .into_iter()
            .rev()
            .filter_map(|at| self.items.remove(at))
            .collect()
    }

    pub(super) fn plan(&mut self, ends: Ends, present: &mut Present<'_>, plan: &mut Plan) {
        self.compare(present);
        let mut lost: Vec<_> = (self.lost.iter())
            .flat_map(|(value, ranks)| ranks.iter().map(move |rank| (*rank, value)))
            .collect();
        lost.sort_unstable();
        let kept = || {
            self.items
                .iter()
                .filter(|it| !it.is_unwanted)
                .map(|it| it.rank)
        };
        if let Some((first, last)) = lost.first().zip(lost.last()) {
            let fits = [
                kept().all(|rank| last.0 < rank),
                kept().all(|rank| rank < first.0),
            ];
            let is_left = ends.is_front_left().unwrap_or(fits[0] || !fits[1]);
            plan.is_order_unsure =
                kept().next().is_some() && (ends.is_front_left().is_none() || fits == [false; 2]);
            if is_left {
                lost.reverse();
            }
            let name = if is_left { "LPUSH" } else { "RPUSH" };
            plan.steps.extend(
                lost.iter()
                    .map(|(_, value)| Step::always(present.command(name, &[value]))),
            );
            plan.adds = true;
        }
        // Each removal searches from the nearer end, and the elements next to an end go first, which keeps the searches short.
        let unwanted = |at: &usize| self.items[*at].is_unwanted;
        let middle = self.items.len() / 2;
        for at in (0..middle)
            .chain((middle..self.items.len()).rev())
            .filter(unwanted)
        {
            let count: &[u8] = if at < middle { b"1" } else { b"-1" };
            plan.steps.push(Step::always(
                present.command("LREM", &[count, &self.items[at].value]),
            ));
            plan.replaces = true;
        }
    }
}
