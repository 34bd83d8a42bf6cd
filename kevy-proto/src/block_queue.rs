//! A queue for millions of items. A `VecDeque` copies all of them when it grows, which stalls a shard for tens of milliseconds.

use alloc::collections::VecDeque;

/// How many items a block holds.
const BLOCK_ITEMS: usize = 1024;

/// A first-in, first-out queue that grows and shrinks a block at a time.
#[derive(Debug)]
pub struct BlockQueue<T> {
    /// Invariant: all blocks between the first and the last are full, and only a single block may be empty.
    blocks: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> Default for BlockQueue<T> {
    fn default() -> Self {
        Self {
            blocks: VecDeque::new(),
            len: 0,
        }
    }
}

impl<T> BlockQueue<T> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds the newest item.
    pub fn push_back(&mut self, item: T) {
        self.len += 1;
        match self.blocks.back_mut() {
            Some(last) if last.len() < BLOCK_ITEMS => last.push_back(item),
            last => {
                // The first block begins small: most queues stay short.
                let mut block = VecDeque::with_capacity(last.map_or(0, |_| BLOCK_ITEMS));
                block.push_back(item);
                self.blocks.push_back(block);
            }
        }
    }

    /// Takes the oldest item.
    pub fn pop_front(&mut self) -> Option<T> {
        let item = self.blocks.front_mut()?.pop_front()?;
        self.len -= 1;
        if self.len > 0 {
            self.blocks.pop_front_if(|first| first.is_empty());
        }
        Some(item)
    }

    /// The item at `index`, counted from the oldest.
    pub fn get(&self, index: usize) -> Option<&T> {
        let first = self.blocks.front()?;
        match index.checked_sub(first.len()) {
            None => first.get(index),
            Some(at) => self.blocks.get(1 + at / BLOCK_ITEMS)?.get(at % BLOCK_ITEMS),
        }
    }

    /// The items from `index` on.
    ///
    /// # Panics
    /// If the blocks hold fewer items than the length says.
    pub fn iter_from(&self, index: usize) -> impl ExactSizeIterator<Item = &T> {
        (index..self.len).map(|at| self.get(at).expect("it is below the length"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_block_queue_behaves_like_a_deque(runs in prop::collection::vec((0..2500_usize, 0..2500_usize), 1..8)) {
            let (mut queue, mut model) = (BlockQueue::default(), VecDeque::new());
            let mut items = 0..;
            for (pushes, pops) in runs {
                for item in items.by_ref().take(pushes) {
                    queue.push_back(item);
                    model.push_back(item);
                }
                for _ in 0..pops {
                    prop_assert_eq!(queue.pop_front(), model.pop_front());
                }
                prop_assert_eq!(queue.len(), model.len());
                prop_assert_eq!(queue.get(model.len()), None);
                let from = model.len() / 3;
                prop_assert!(queue.iter_from(0).eq(&model));
                prop_assert!(queue.iter_from(from).eq(model.range(from..)));
            }
        }
    }

    #[test]
    fn growth_moves_no_item_and_an_emptied_queue_keeps_one_block() {
        let mut queue = BlockQueue::default();
        (0..BLOCK_ITEMS).for_each(|item| queue.push_back(item));
        let place = core::ptr::from_ref(queue.get(0).unwrap());
        (0..100 * BLOCK_ITEMS).for_each(|item| queue.push_back(item));
        assert!(core::ptr::eq(place, queue.get(0).unwrap()));
        while queue.pop_front().is_some() {}
        assert_eq!(queue.blocks.len(), 1);
    }
}
