//! Axes, their ranges and their ticks.

/// The quantity along one side of a plot. Its label names the unit.
#[derive(Debug, Clone)]
pub struct Axis {
    pub(super) label: String,
    is_log: bool,
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Returns an axis that begins at 0.
    pub fn linear(label: &str) -> Self {
        Self {
            label: label.to_owned(),
            is_log: false,
            ticks: Vec::new(),
        }
    }

    /// Returns a logarithmic axis.
    pub fn log(label: &str) -> Self {
        Self {
            is_log: true,
            ..Self::linear(label)
        }
    }

    /// Sets the ticks, in rising order. The axis reaches from the first to the last. A linear one may
    /// then begin below 0.
    pub fn with_ticks(mut self, ticks: &[(f64, &str)]) -> Self {
        self.ticks = ticks.iter().map(|(at, it)| (*at, (*it).into())).collect();
        self
    }

    pub(super) fn can_show(&self, value: f64) -> bool {
        let least = self.ticks.first().map_or(0.0, |(at, _)| at.min(0.0));
        value.is_finite() && (value > 0.0 || value >= least && !self.is_log)
    }

    /// Returns a scale for `values`, with round numbers at its ends.
    pub(super) fn scale(&self, values: impl Iterator<Item = f64>) -> Scale {
        let shown = values.filter(|value| self.can_show(*value) && *value > 0.0);
        let range = shown.map(|it| (it, it));
        let range = range.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1)));
        let (least, most) = range.unwrap_or((1.0, 1.0));
        let ticks = if self.is_log {
            log_ticks(least, most)
        } else {
            linear_ticks(most)
        };
        Scale {
            is_log: self.is_log,
            ticks: match self.ticks.len() {
                0 | 1 => ticks.into_iter().map(|at| (at, short(at))).collect(),
                _ => self.ticks.clone(),
            },
        }
    }
}

/// An axis with its range.
pub(super) struct Scale {
    is_log: bool,
    /// The position and label of each tick. There are at least two.
    pub(super) ticks: Vec<(f64, String)>,
}

impl Scale {
    /// Returns the position of a value, from 0 to 1.
    pub(super) fn share(&self, value: f64) -> f64 {
        let first = self.ticks[0].0;
        let last = self.ticks[self.ticks.len() - 1].0;
        let value = value.max(first).min(last);
        if self.is_log {
            (value / first).ln() / (last / first).ln()
        } else {
            (value - first) / (last - first)
        }
    }
}

fn linear_ticks(most: f64) -> Vec<f64> {
    let power = 10_f64.powf((most / 5.0).log10().floor());
    let mut steps = [1.0, 2.0, 5.0].into_iter().map(|digit| digit * power);
    let step = steps.find(|step| most / step <= 5.0);
    let step = step.unwrap_or(10.0 * power);
    let count = (most / step - 1e-9).ceil() as u32;
    (0..=count).map(|tick| f64::from(tick) * step).collect()
}

fn log_ticks(least: f64, most: f64) -> Vec<f64> {
    let first = least.log10().floor() as i32;
    let last = most.log10().ceil() as i32;
    let digits: &[f64] = match most / least {
        ..40.0 => &[1.0, 2.0, 5.0],
        _ => &[1.0],
    };
    let stride = (last - first) / 8 + 1;
    let powers = (first..=last + stride).step_by(stride as usize);
    let all = powers.flat_map(|power| digits.iter().map(move |it| it * 10_f64.powi(power)));
    let all: Vec<f64> = all.collect();
    let from = all.iter().rposition(|tick| *tick <= least).unwrap_or(0);
    let to = all.iter().position(|tick| *tick >= most).unwrap_or(0);
    all[from..=to.max(from + 1)].to_vec()
}

/// Formats a number with three significant digits, and with k, M or G if it is large.
pub(super) fn short(value: f64) -> String {
    let round = |it: f64| format!("{it:.2e}").parse().unwrap_or(it);
    let value: f64 = round(value);
    let units = [(1e9, " G"), (1e6, " M"), (1e3, " k")];
    let unit = units.into_iter().find(|(unit, _)| value >= *unit);
    let (unit, letter) = unit.unwrap_or((1.0, ""));
    format!("{}{letter}", round(value / unit))
}
