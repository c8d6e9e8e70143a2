//! Warm-up: a JVM is slow until its hot code is compiled, which takes about 100 s on two cores.

use anyhow::Result;

use super::progress;

/// A round takes about 15 s.
const ROUNDS_MIN: u32 = 7;
const ROUNDS_MAX: u32 = 12;
/// A smaller gain over the best round so far counts as no gain.
const GAIN_MIN: f64 = 1.02;

/// Repeats `round`, which returns a rate, until the rate stops rising. Without `is_cold` (no JVM
/// is involved, or the run is only a trial) one round is enough.
pub(super) fn warm_up(is_cold: bool, mut round: impl FnMut(u32) -> Result<f64>) -> Result<()> {
    let mut best = 0.0;
    for number in 1..=ROUNDS_MAX {
        let rate = round(number)?;
        progress(&format!("warm-up round {number}: {rate:.0}"));
        if !is_cold || (number >= ROUNDS_MIN && rate < best * GAIN_MIN) {
            break;
        }
        best = rate.max(best);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(is_cold: bool, rate: impl Fn(u32) -> u32) -> u32 {
        let mut last = 0;
        let round = |number| {
            last = number;
            Ok(f64::from(rate(number)))
        };
        warm_up(is_cold, round).unwrap();
        last
    }

    #[test]
    fn the_warm_up_continues_while_the_rate_rises() {
        assert_eq!(rounds(false, |number| number), 1);
        assert_eq!(rounds(true, |_| 100), 7);
        assert_eq!(rounds(true, |number| number.min(9)), 10);
        assert_eq!(rounds(true, |number| number), 12);
    }
}
