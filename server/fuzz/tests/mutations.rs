//! Runs each fuzz target briefly, on its seeds and on seeded mutations of them.

use varve_engine::conformance::Random;
use varve_fuzz::TARGETS;

const ROUNDS: usize = 200;

fn mutated(seed: &[u8], random: &mut Random) -> Vec<u8> {
    let mut input = seed.to_vec();
    for _ in 0..=random.below(8) {
        let at = random.below(input.len() + 1);
        let byte = [0, 1, 0xff, random.number() as u8][random.below(4)];
        match (random.below(12), input.get_mut(at)) {
            (0, _) => input.truncate(at),
            (1 | 2, _) | (_, None) => input.insert(at, byte),
            (_, Some(old)) => *old = byte,
        }
    }
    input
}

#[test]
fn each_fuzz_target_accepts_its_seeds_and_never_panics_on_their_mutations() {
    for target in TARGETS {
        println!("{}", target.name);
        let seeds = (target.seeds)();
        assert!(
            seeds.iter().all(|seed| (target.run)(seed)),
            "a seed is refused"
        );
        let mut random = Random::new(1);
        let inputs = (0..ROUNDS).map(|round| mutated(&seeds[round % seeds.len()], &mut random));
        let valid = inputs.filter(|input| (target.run)(input)).count();
        assert!(valid < ROUNDS, "no input is refused");
    }
}

/// The name of each file `findings/*.bin` starts with the name of its fuzz target and a dash.
#[test]
fn each_input_that_fuzzing_has_found_passes_its_fuzz_target() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/findings");
    for file in std::fs::read_dir(folder).unwrap() {
        let file = file.unwrap();
        let name = file.file_name().into_string().unwrap();
        let (target, _) = name.split_once('-').unwrap();
        let target = TARGETS.iter().find(|it| it.name == target).unwrap();
        (target.run)(&std::fs::read(file.path()).unwrap());
    }
}
