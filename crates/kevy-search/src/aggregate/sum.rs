//! Exact sums of floats, after Shewchuk. A result does not depend on the order of its terms, and so not on the number of shards.

use smallvec::SmallVec;

#[derive(Clone, Debug, Default)]
pub(super) struct Sum {
    /// Numbers that have no bits in common, the smallest first. Their exact sum is that of the finite terms.
    parts: SmallVec<[f64; 2]>,
    /// The sum of the terms that are infinite or NaN, or have made the sum overflow.
    unbounded: f64,
}

/// The rounded sum, and its rounding error.
#[inline]
fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let sum = a + b;
    let from_b = sum - a;
    (sum, (a - (sum - from_b)) + (b - from_b))
}

impl Sum {
    #[inline]
    pub(super) fn add(&mut self, mut term: f64) {
        if !term.is_finite() {
            self.unbounded += term;
            return;
        }
        let mut kept = 0;
        for position in 0..self.parts.len() {
            let error;
            (term, error) = two_sum(term, self.parts[position]);
            self.parts[kept] = error;
            kept += usize::from(error != 0.0);
        }
        self.parts.truncate(kept);
        self.parts.push(term);
        if !term.is_finite() {
            self.unbounded += term;
            self.parts.clear();
        }
    }

    /// Adds the exact product of two numbers.
    pub(super) fn add_product(&mut self, a: f64, b: f64) {
        let product = a * b;
        self.add(product);
        if product.is_finite() {
            self.add(a.mul_add(b, -product));
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.unbounded += other.unbounded;
        other.parts.iter().for_each(|part| self.add(*part));
    }

    /// The float that is nearest to the sum.
    pub(super) fn value(&self) -> f64 {
        if !self.unbounded.is_finite() {
            return self.unbounded;
        }
        let mut rest = self.parts.iter().rev().copied();
        let mut total = rest.next().unwrap_or_default();
        while let Some(part) = rest.next() {
            let error;
            (total, error) = two_sum(total, part);
            if error != 0.0 {
                // If the error is exactly half of the last place, the next part decides the direction of rounding.
                let is_beyond = rest
                    .next()
                    .is_some_and(|next| (next < 0.0) == (error < 0.0));
                let (moved, remainder) = two_sum(total, 2.0 * error);
                return if is_beyond && remainder == 0.0 {
                    moved
                } else {
                    total
                };
            }
        }
        total
    }

    /// The standard deviation of a sample of `count` numbers, from their sum and the sum of their squares.
    pub(super) fn standard_deviation(&self, squares: &Self, count: f64) -> f64 {
        // `count * squares - sum * sum` is computed exactly, since the two nearly cancel if the numbers are close to each other.
        let mut spread = Self {
            unbounded: squares.unbounded - self.unbounded.abs(),
            ..Self::default()
        };
        squares
            .parts
            .iter()
            .for_each(|part| spread.add_product(count, *part));
        for a in &self.parts {
            self.parts.iter().for_each(|b| spread.add_product(-a, *b));
        }
        (spread.value().abs() / count / (count - 1.0).max(1.0)).sqrt()
    }
}
