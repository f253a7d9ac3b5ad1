//! The compact form of a histogram. As a field of JSON it is base64, with `#[serde(with = "packed")]`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2Serializer};
use serde::{Deserialize, Serialize};

/// The longest latency that a histogram tells apart.
pub(super) const LONGEST: Duration = Duration::from_secs(600);

/// A histogram of latencies that can be unpacked.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Packed(Vec<u8>);

impl Packed {
    pub(super) fn of(histogram: &Histogram<u64>) -> Self {
        let mut bytes = Vec::new();
        let written = V2Serializer::new().serialize(histogram, &mut bytes);
        written.expect("a Vec takes all writes");
        Self(bytes)
    }

    pub(super) fn unpack(&self) -> Histogram<u64> {
        read(&self.0).expect("both constructors ensure it")
    }
}

/// Returns the histogram in `bytes`, if it can be added to those of this program.
fn read(mut bytes: &[u8]) -> Option<Histogram<u64>> {
    let histogram: Histogram<u64> = Deserializer::new().deserialize(&mut bytes).ok()?;
    (histogram.high() == LONGEST.as_nanos() as u64).then_some(histogram)
}

impl From<Packed> for String {
    fn from(packed: Packed) -> Self {
        STANDARD.encode(packed.0)
    }
}

impl TryFrom<String> for Packed {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = STANDARD.decode(text).ok().filter(|it| read(it).is_some());
        bytes.map(Self).ok_or("expected a histogram of latencies")
    }
}

pub(super) fn serialize<S: serde::Serializer>(
    histogram: &Histogram<u64>,
    to: S,
) -> Result<S::Ok, S::Error> {
    Packed::of(histogram).serialize(to)
}

pub(super) fn deserialize<'d, D: serde::Deserializer<'d>>(
    from: D,
) -> Result<Histogram<u64>, D::Error> {
    Packed::deserialize(from).map(|packed| packed.unpack())
}
