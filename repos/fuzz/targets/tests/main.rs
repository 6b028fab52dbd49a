//! Runs the fuzz targets on their corpus, and on simple mutations of it.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;

/// What differs from each input by a byte, or ends early: a hundred of them, spread over it.
fn mutations(input: &[u8]) -> Vec<Vec<u8>> {
    let step = (input.len() / 50).max(1);
    let positions = (0..input.len()).step_by(step);
    let changed = positions.clone().map(|at| {
        let mut input = input.to_vec();
        input[at] = input[at].wrapping_mul(31).wrapping_add(at as u8 | 1);
        input
    });
    changed.chain(positions.map(|at| input[..at].to_vec())).collect()
}

#[test]
fn corpus_is_handled() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus");
    for (name, target) in fuzz_targets::ALL {
        let mut count = 0;
        for file in std::fs::read_dir(corpus.join(name)).unwrap() {
            let input = std::fs::read(file.unwrap().path()).unwrap();
            target(&input);
            mutations(&input).iter().for_each(|input| target(input));
            count += 1;
        }
        assert!(count >= 3, "{name} has a corpus");
    }
}
