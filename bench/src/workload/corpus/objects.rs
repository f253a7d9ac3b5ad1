//! Generates objects with about the same redundancy as those of a Kubernetes control plane.
//!
//! An object is a list of fields. Objects of one kind have the same names of fields. Those of one *family*, such as
//! the pods of a deployment, also share most contents. An update changes a few fields, and adds some.

use super::History;
use crate::random::Random;

/// The number of words that names and contents are made of.
const WORDS: u32 = 400;

/// The shape of the objects of one kind.
struct Kind {
    name: &'static str,
    families: u32,
    /// The number of objects in each family of similar objects.
    members: u32,
    versions: u32,
    fields: usize,
    /// The number of fields whose content is unique to each object.
    own_fields: u32,
    /// The number of fields that an update changes, and the number that it adds.
    update: (u32, u32),
}

#[rustfmt::skip]
const KINDS: [Kind; 6] = [
    Kind { name: "leases", families: 1, members: 50, versions: 35, fields: 11, own_fields: 2, update: (2, 0) },
    Kind { name: "minions", families: 1, members: 40, versions: 6, fields: 200, own_fields: 12, update: (5, 1) },
    Kind { name: "pods", families: 60, members: 10, versions: 4, fields: 100, own_fields: 6, update: (3, 4) },
    Kind { name: "deployments", families: 300, members: 1, versions: 5, fields: 110, own_fields: 4, update: (3, 1) },
    Kind { name: "events", families: 60, members: 30, versions: 1, fields: 14, own_fields: 3, update: (0, 0) },
    Kind { name: "configmaps", families: 20, members: 1, versions: 2, fields: 4000, own_fields: 2, update: (2, 0) },
];

/// A name and a content.
type Field = (String, String);

struct Generator {
    random: Random,
    words: Vec<String>,
}

impl Generator {
    fn new() -> Self {
        let mut random = Random::new(1);
        let mut word = |_| {
            let length = 3 + random.below(8);
            String::from_iter((0..length).map(|_| char::from(b'a' + random.below(26) as u8)))
        };
        let words = (0..WORDS).map(&mut word).collect();
        Self { random, words }
    }

    /// Returns two random words. The choice is skewed, so a few words are far more frequent than
    /// the others.
    fn phrase(&mut self) -> String {
        let mut word = || {
            let rank = (0..4).fold(WORDS, |bound, _| 1 + self.random.below(bound));
            &self.words[rank as usize - 1]
        };
        format!("{}.{}", word(), word())
    }

    fn id(&mut self) -> String {
        format!("{:012x}", self.random.next_u64() >> 16)
    }

    fn field(&mut self) -> Field {
        (self.phrase(), self.phrase())
    }

    /// Gives `count` fields new contents. The same fields are chosen in each object of a kind.
    fn renew(&mut self, fields: &mut [Field], count: u32, kind: &Kind) {
        for number in 0..count as usize {
            fields[number * 37 % kind.fields].1 = self.id();
        }
    }

    fn add_family(&mut self, kind: &Kind, usual: &[Field], history: &mut History) {
        let mut family = usual.to_vec();
        for field in &mut family {
            if self.random.below(5) == 0 {
                field.1 = self.phrase();
            }
        }
        let additions = Vec::from_iter((0..kind.versions * kind.update.1).map(|_| self.field()));
        let name = self.phrase();
        for _ in 0..kind.members {
            let mut fields = family.clone();
            let mut additions = additions.iter().cloned();
            self.renew(&mut fields, kind.own_fields, kind);
            let key = format!("/registry/{}/{name}-{}", kind.name, self.id());
            let versions = history.entry(key.into()).or_default();
            for _ in 0..kind.versions {
                versions.push(text_of(&fields));
                self.renew(&mut fields, kind.update.0, kind);
                fields.extend(additions.by_ref().take(kind.update.1 as usize));
            }
        }
    }
}

fn text_of(fields: &[Field]) -> Vec<u8> {
    let pairs = fields
        .iter()
        .map(|(name, content)| format!("\"{name}\":\"{content}\""));
    format!("{{{}}}", Vec::from_iter(pairs).join(",")).into_bytes()
}

/// Generates the versions of all objects. The result is deterministic.
pub(super) fn generate() -> History {
    let mut generator = Generator::new();
    let mut history = History::new();
    for kind in &KINDS {
        let usual = Vec::from_iter((0..kind.fields).map(|_| generator.field()));
        for _ in 0..kind.families {
            generator.add_family(kind, &usual, &mut history);
        }
    }
    history
}
