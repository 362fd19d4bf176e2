//! Checks the Bloom filter parameters against the Focused File Sync specification. The
//! quotations are from that document.

use larder_core::ChunkId;
use larder_policy::peers::{BloomFilter, FocusRound};
use larder_testkit::Random;

fn ids(random: &mut Random, count: usize) -> Vec<ChunkId> {
    (0..count)
        .map(|_| ChunkId::from_body(&random.next().to_le_bytes()))
        .collect()
}

/// From the two tables "Comparison with Ideal Protocol":
///
/// ```text
/// | File-specific windowing | ✅ Formula given | ✅ `compute_file_w_param()` | Complete |
///
/// | File-specific windows | ✅ | ✅ | ✅ |
/// | Window formula | ✅ | ✅ | ✅ |
/// ```
#[test]
fn window_counts_match_the_spec() {
    let examples = [
        ("2 KB file (5 slices): w=0, 1 window", 2 << 10),
        ("45 KB file (100 slices): w=0, 1 window", 45_000),
        ("450 KB file (1,000 slices): w=4, 16 windows", 450_000),
        ("5 MB file (11,702 slices): w=7, 128 windows", 5 << 20),
        (
            "50 MB file (117,019 slices): w=11, 2048 windows",
            50_usize << 20,
        ),
    ];
    for (line, blob_bytes) in examples {
        let digits = line.replace(',', "");
        let numbers: Vec<usize> = digits
            .split([' ', '(', '='])
            .filter_map(|word| word.parse().ok())
            .collect();
        let [_, slices, w, windows] = numbers[..] else {
            panic!("{line}")
        };
        assert_eq!(
            (BloomFilter::windows_for(slices), 1 << w),
            (windows, windows),
            "{line}"
        );
        // "where total_slices = ceil(blob_bytes / 450)". The two large examples state 0.4% more
        // slices than this formula gives.
        assert_eq!(
            BloomFilter::windows_for(blob_bytes.div_ceil(450)),
            windows,
            "{line}"
        );
    }
    // "W = max(1, ceil(total_slices / 100)) up to 4096 (w=12)"
    for (slices, windows) in [
        (0, 1),
        (101, 2),
        (204_800, 2048),
        (409_600, 4096),
        (usize::MAX, 1 << 12),
    ] {
        assert_eq!(BloomFilter::windows_for(slices), windows, "{slices}");
    }
    // "Ensures ~50-100 slices per window for low false positive rate."
    assert!(
        (101..=BloomFilter::MAX_CHUNKS)
            .all(|n| (50..=100).contains(&(n / BloomFilter::windows_for(n))))
    );
    assert_eq!(
        BloomFilter::new(usize::MAX, [0; 16]).to_bytes().len(),
        BloomFilter::MAX_BYTES
    );
}

/// "Size: 512 bits (64 bytes)", "Hash functions: 5 (k=5)"
#[test]
fn layout_matches_the_spec() {
    let id = ChunkId([0b1011_0000; 32]);
    let mut filter = BloomFilter::new(400, [7; 16]);
    filter.insert(&id);
    let hash = ChunkId::from_body(&[&[7; 16][..], &id.0].concat()).0;
    let hash = u64::from_le_bytes(*hash.first_chunk().expect("a hash is longer"));
    let mut expected = [vec![7; 16], vec![0; 4 * 64]].concat();
    for bit in [0, 9, 18, 27, 36].map(|shift| (hash >> shift) as usize & 511) {
        expected[16 + 0b10 * 64 + bit / 8] |= 1 << (bit % 8);
    }
    assert_eq!(filter.to_bytes(), expected);
    assert_eq!(
        expected[16..]
            .iter()
            .map(|byte| byte.count_ones())
            .sum::<u32>(),
        5
    );
}

/// "Target FPR: ~3% per window", "Ensures convergence with probability ≈ 1"
#[test]
fn false_positives_are_rare_and_differ_per_salt() {
    let random = &mut Random::seeded();
    let [inserted, others] = [ids(random, 70 * 128), ids(random, 20_000)];
    let [first, second] = [1, 2].map(|salt| BloomFilter::from_ids(&inserted, [salt; 16]));
    let first = BloomFilter::from_bytes(&first.to_bytes()).expect("its own output is valid");
    assert!(inserted.iter().all(|id| first.may_contain(id)));
    let false_positives: Vec<_> = others.iter().filter(|id| first.may_contain(id)).collect();
    assert!(
        (400..900).contains(&false_positives.len()),
        "{} of 20,000",
        false_positives.len()
    );
    let repeated = false_positives
        .iter()
        .filter(|id| second.may_contain(id))
        .count();
    assert!(
        repeated * 8 < false_positives.len(),
        "{repeated} of {}",
        false_positives.len()
    );
}

#[test]
fn two_rounds_reveal_the_last_percent_of_a_gibibyte() {
    let random = &mut Random::seeded();
    let all = ids(random, 4096);
    for mut missing in all.chunks(41).take(20).map(<[_]>::to_vec) {
        for _ in 0..2 {
            let round = FocusRound::new(&all, &missing, &mut || {
                u128::from(random.next()).to_le_bytes()
            });
            assert_eq!(round.filter.to_bytes().len(), 16 + 64 * 64);
            assert_eq!(
                all.iter()
                    .filter(|id| !round.filter.may_contain(id))
                    .count(),
                round.visible_missing
            );
            missing.retain(|id| round.filter.may_contain(id));
        }
        assert_eq!(missing, []);
    }
}

#[test]
fn decoding_rejects_bad_lengths() {
    for length in [0, 16, 16 + 63, 16 + 3 * 64, 16 + 8192 * 64] {
        assert!(
            BloomFilter::from_bytes(&vec![0; length]).is_none(),
            "{length}"
        );
    }
}
