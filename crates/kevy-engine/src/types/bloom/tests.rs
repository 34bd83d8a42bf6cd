use super::bits::Bits;
use super::encoding::{header, read_header};
use super::filter::Sizing::Padded;
use super::filter::{Filter, Growth, Refusal};
use alloc::vec::Vec;
use alloc::{format, vec};
use kevy_proto::rng::Rng;

fn filter(capacity: u64, error_rate: f64, expansion: u32) -> Filter {
    let growth = Growth {
        is_scaling: expansion > 0,
        expansion,
    };
    Filter::new(capacity, error_rate, growth, Padded, u64::MAX).unwrap()
}

#[test]
fn no_item_is_lost_and_false_positives_stay_within_the_requested_rate() {
    const ITEMS: u64 = 30_000;
    const QUERIES: u32 = 200_000;
    for rate in [0.5, 0.1, 0.01, 0.001] {
        for (capacity, expansion) in [(ITEMS, 0), (ITEMS, 2), (2000, 2), (10_000, 1)] {
            let mut filter = filter(capacity, rate, expansion);
            let items = || (0..ITEMS).map(|number| format!("item:{number}"));
            items().for_each(|item| _ = filter.add(item.as_bytes(), Padded, u64::MAX).unwrap());
            assert!(items().all(|item| filter.contains(item.as_bytes())));
            let found = (0..QUERIES)
                .filter(|other| filter.contains(&other.to_le_bytes()))
                .count();
            // A full filter's expected false positive rate is the requested one, so allow three standard errors of sampling noise.
            let expected = rate * f64::from(QUERIES);
            assert!(
                found as f64 <= expected + 3.0 * libm::sqrt(expected),
                "{found} at {rate}, {capacity}, {expansion}"
            );
        }
    }
}

#[test]
fn small_and_scaled_filters_meet_their_false_positive_rate_on_average() {
    const FILTERS: u32 = 20;
    let mut rng = Rng::from_seed(1);
    for (rate, capacity, expansion, items) in [
        (0.01, 100, 2, 6300),
        (0.001, 100, 2, 6300),
        (0.01, 1, 2, 1023),
        (0.01, 10, 1, 500),
        (0.001, 10, 4, 850),
        (0.001, 10, 0, 10),
        (0.0001, 100, 0, 100),
        (0.0001, 100, 2, 700),
    ] {
        let mut found = 0;
        for _ in 0..FILTERS {
            let mut filter = filter(capacity, rate, expansion);
            let mut item = || rng.next_u64().to_le_bytes();
            (0..items).for_each(|_| _ = filter.add(&item(), Padded, u64::MAX).unwrap());
            found += (0..(10.0 / rate) as u32)
                .filter(|_| filter.contains(&item()))
                .count();
        }
        assert!(
            found <= 10 * FILTERS as usize,
            "{found} at {rate}, {capacity}, {expansion}"
        );
    }
}

/// Log replay recomputes these sub-filter sizes, so they must never change.
#[test]
fn only_small_sub_filters_get_more_bits_than_in_redis() {
    let sizes = [
        (100, 0.01),
        (100, 0.001),
        (1000, 1e-6),
        (1000, 1e-9),
        (20_000, 0.01),
    ]
    .map(|(capacity, rate)| {
        let mut filter = filter(capacity, rate, 2);
        (0..capacity * 8).for_each(|item| _ = filter.add(&item.to_le_bytes(), Padded, u64::MAX));
        filter
            .layers()
            .iter()
            .map(|layer| layer.shape().bytes())
            .collect::<Vec<_>>()
    });
    assert_eq!(
        sizes,
        [
            [144, 373, 696, 1536],
            [257, 509, 936, 2016],
            [15_641, 28_901, 51_719, 89_753],
            [442_961, 806_503, 1_380_551, 2_291_623],
            [27_576, 62_360, 139_136, 307_120]
        ]
    );
}

#[test]
fn a_filter_that_cannot_grow_stays_unchanged() {
    for (rate, expansion, refusal) in [
        (0.001, 0, Refusal::NotScaling),
        (0.001, u32::MAX, Refusal::TooLarge),
        (1e-323, 2, Refusal::NoPrecision),
    ] {
        let mut filter = filter(1, rate, expansion);
        assert_eq!(filter.add(b"a", Padded, u64::MAX), Ok(true));
        let before = header(&filter);
        assert_eq!(
            (
                filter.add(b"b", Padded, u64::MAX),
                filter.add(b"a", Padded, u64::MAX)
            ),
            (Err(refusal), Ok(false))
        );
        assert_eq!((header(&filter), filter.contains(b"b")), (before, false));
    }
}

#[test]
fn a_filter_stops_at_the_most_layers_that_redis_can_load() {
    let mut filter = filter(1, 0.5, 1);
    let refusal =
        (0..5000_u32).find_map(|item| filter.add(&item.to_le_bytes(), Padded, u64::MAX).err());
    assert_eq!(
        (refusal, filter.layers().len()),
        (Some(Refusal::NoPrecision), 999)
    );
}

#[test]
fn a_damaged_header_is_refused_or_gives_a_working_filter() {
    let mut original = filter(1, 0.01, 2);
    (0..3).for_each(|item| _ = original.add(&[item], Padded, u64::MAX));
    let whole = header(&original);
    assert!((0..whole.len()).all(|length| read_header(&whole[..length]).is_none()));
    for bit in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        if let Some(mut filter) = read_header(&damaged) {
            assert_eq!(header(&filter), damaged);
            assert_eq!(
                filter.add(b"new", Padded, u64::MAX).is_ok(),
                filter.contains(b"new")
            );
            assert!(read_header(&header(&filter)).is_some());
        }
    }
}

#[test]
fn a_paged_bit_array_matches_a_plain_one_and_writes_do_not_affect_its_clones() {
    let mut rng = Rng::from_seed(1);
    for length in [1, 16_367, 16_368, 16_369, 2 * 16_368, 70_000] {
        let (mut bits, mut plain) = (Bits::new(length), vec![0_u8; length]);
        for _ in 0..50 {
            let before = (bits.clone(), plain.clone());
            let start = rng.below(length as u64) as usize;
            let end = start + rng.below((length - start + 1) as u64) as usize;
            plain[start..end].fill(rng.next_u64() as u8);
            bits.write(start, &plain[start..end]);
            let bit = rng.below(8 * length as u64);
            bits.set(bit);
            plain[bit as usize / 8] |= 1 << (bit % 8);
            for (bits, plain) in [(&bits, &plain), (&before.0, &before.1)] {
                let mut read = Vec::new();
                bits.read(0..end, &mut read);
                bits.read(end..bits.len_bytes(), &mut read);
                assert!(read == *plain);
            }
        }
    }
}
