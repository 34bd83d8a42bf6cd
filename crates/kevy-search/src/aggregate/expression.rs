//! The expressions of `APPLY` and `FILTER`. Arithmetic on an absent value gives null, and such a value is neither less nor greater than any other.

use super::functions::{Function, number};
use crate::Result;
use crate::limits::{MAX_OPERANDS, check};
use crate::meter::Meter;
use crate::query::Scanner;
use crate::text::unescape;
use crate::value::Value;
use crate::words::float;
use std::borrow::Cow;
use std::cmp::Ordering;

/// Maps the name in `@name` to the position of its value in a row.
pub(super) type Resolve<'a> = dyn FnMut(&[u8]) -> Result<usize> + 'a;

#[derive(Clone, Debug)]
pub(crate) enum Expression {
    Constant(Value),
    Slot(usize),
    Not(Box<Self>),
    /// A first operand and `(operator, operand)` pairs, evaluated from left to right. A flat list avoids deep recursion on
    /// `a + b + c + ...`.
    Chain(Box<Self>, Vec<(Operator, Self)>),
    Call(Function, Vec<Self>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Or,
    And,
    /// Tests the ordering of two operands, which is `None` if they cannot be compared.
    Comparison(fn(Option<Ordering>) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

use Operator::{And, Arithmetic, Comparison, Or};

const COMPARISON_PRECEDENCE: u8 = 3;
const POWER_PRECEDENCE: u8 = 6;

/// Each operator with its precedence. Longer tokens come before their prefixes.
const OPERATORS: &[(&str, u8, Operator)] = &[
    ("||", 1, Or),
    ("&&", 2, And),
    (
        "==",
        3,
        Comparison(|order| order.is_some_and(Ordering::is_eq)),
    ),
    (
        "!=",
        3,
        Comparison(|order| order.is_none_or(Ordering::is_ne)),
    ),
    (
        "<=",
        3,
        Comparison(|order| order.is_some_and(Ordering::is_le)),
    ),
    (
        ">=",
        3,
        Comparison(|order| order.is_some_and(Ordering::is_ge)),
    ),
    (
        "<",
        3,
        Comparison(|order| order.is_some_and(Ordering::is_lt)),
    ),
    (
        ">",
        3,
        Comparison(|order| order.is_some_and(Ordering::is_gt)),
    ),
    ("+", 4, Arithmetic(|a, b| a + b)),
    ("-", 4, Arithmetic(|a, b| a - b)),
    ("*", 5, Arithmetic(|a, b| a * b)),
    ("/", 5, Arithmetic(|a, b| a / b)),
    ("%", 5, Arithmetic(|a, b| a.trunc() % b.trunc())),
    ("^", 6, Arithmetic(f64::powf)),
];

impl Expression {
    pub(crate) fn parse(text: &[u8], resolve: &mut Resolve<'_>) -> Result<Self> {
        let mut parser = Parser {
            scanner: Scanner::new(text)?,
            resolve,
            operands: 0,
        };
        let expression = parser.chain(0)?;
        parser.scanner.expect_end().map(|()| expression)
    }

    /// Adds the positions of the values that the expression reads.
    pub(super) fn add_slots(&self, slots: &mut Vec<usize>) {
        match self {
            Self::Constant(_) => {}
            Self::Slot(slot) => slots.push(*slot),
            Self::Not(operand) => operand.add_slots(slots),
            Self::Chain(first, rest) => {
                first.add_slots(slots);
                rest.iter()
                    .for_each(|(_, operand)| operand.add_slots(slots));
            }
            Self::Call(_, arguments) => arguments
                .iter()
                .for_each(|argument| argument.add_slots(slots)),
        }
    }

    pub(crate) fn evaluate<'a>(
        &'a self,
        row: &'a [Value],
        meter: &Meter<'_>,
    ) -> Result<Cow<'a, Value>> {
        meter.spend(1)?;
        Ok(match self {
            Self::Constant(value) => Cow::Borrowed(value),
            Self::Slot(slot) => Cow::Borrowed(&row[*slot]),
            Self::Not(operand) => {
                Cow::Owned(Value::boolean(!operand.evaluate(row, meter)?.is_true()))
            }
            Self::Chain(first, rest) => {
                let mut left = first.evaluate(row, meter)?;
                for (operator, operand) in rest {
                    let right = || operand.evaluate(row, meter);
                    left = Cow::Owned(match operator {
                        Or => Value::boolean(left.is_true() || right()?.is_true()),
                        And => Value::boolean(left.is_true() && right()?.is_true()),
                        Comparison(holds) => Value::boolean(holds(compare(&left, &*right()?))),
                        Arithmetic(apply) => match right()? {
                            right if left.is_absent() || right.is_absent() => Value::Null,
                            right => Value::Number(apply(number(&left)?, number(&right)?)),
                        },
                    });
                }
                left
            }
            Self::Call(Function::Case, arguments) => {
                let branch = if arguments[0].evaluate(row, meter)?.is_true() {
                    1
                } else {
                    2
                };
                arguments[branch].evaluate(row, meter)?
            }
            Self::Call(function, arguments) => {
                let values: Vec<_> = arguments
                    .iter()
                    .map(|argument| argument.evaluate(row, meter))
                    .collect::<Result<_>>()?;
                Cow::Owned(function.call(&values, meter)?)
            }
        })
    }
}

/// Compares two operands. If either is a number, the other is parsed as a number too.
fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    if a.is_number() || b.is_number() {
        return a.number()?.partial_cmp(&b.number()?);
    }
    (a.is_absent() == b.is_absent()).then(|| a.cmp(b))
}

struct Parser<'a, 'r> {
    scanner: Scanner<'a>,
    resolve: &'a mut Resolve<'r>,
    operands: usize,
}

impl Parser<'_, '_> {
    /// Parses an expression by precedence climbing. It stops at the first operator whose precedence is below `least`.
    fn chain(&mut self, least: u8) -> Result<Expression> {
        self.scanner.enter()?;
        let (first, mut rest) = (self.operand()?, Vec::new());
        while let Some((_, precedence, operator)) = OPERATORS
            .iter()
            .find(|(token, precedence, _)| *precedence >= least && self.scanner.accept(token))
        {
            rest.push((*operator, self.chain(precedence + 1)?));
        }
        self.scanner.leave();
        Ok(if rest.is_empty() {
            first
        } else {
            Expression::Chain(first.into(), rest)
        })
    }

    fn operand(&mut self) -> Result<Expression> {
        self.operands += 1;
        check("Number of operands", self.operands, MAX_OPERANDS)?;
        self.scanner.accept("+");
        Ok(if let Some(length) = self.scanner.number_length() {
            Expression::Constant(Value::Number(
                float(self.scanner.take(length)).ok_or_else(|| self.scanner.error())?,
            ))
        } else if let Some(text) = self.scanner.quoted() {
            Expression::Constant(Value::Text(unescape(text).into()))
        } else if self.scanner.accept("@") {
            Expression::Slot((self.resolve)(&unescape(self.scanner.word()?))?)
        } else if self.scanner.accept("!") {
            Expression::Not(self.chain(COMPARISON_PRECEDENCE)?.into())
        } else if self.scanner.accept("-") {
            Expression::Call(
                Function::Math(|number| -number),
                vec![self.chain(POWER_PRECEDENCE)?],
            )
        } else if self.scanner.accept("(") {
            let inner = self.chain(0)?;
            self.scanner.expect(")")?;
            inner
        } else if self.scanner.accept("NULL") {
            Expression::Constant(Value::Null)
        } else if self.scanner.accept("inf") {
            Expression::Constant(Value::Number(f64::INFINITY))
        } else {
            self.call()?
        })
    }

    fn call(&mut self) -> Result<Expression> {
        let name = self.scanner.word()?;
        self.scanner.expect("(")?;
        let mut arguments = Vec::new();
        while !self.scanner.accept(")") {
            if !arguments.is_empty() {
                self.scanner.expect(",")?;
            }
            arguments.push(self.chain(0)?);
        }
        Ok(Expression::Call(
            Function::named(name, arguments.len())?,
            arguments,
        ))
    }
}
