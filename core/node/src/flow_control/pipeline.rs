//! How many pieces of a transfer move at once: blocks over a link, blocks in one sync, or the parts of a fetch.
//!
//! Latency is paid once for all pieces in the pipeline, so a distant peer or a slow sync needs a deep one. But votes
//! wait behind those pieces, so a thin link or a slow disk needs a shallow one. The depth is therefore what moves in
//! twice the time of a single piece. It at most doubles with each sample.

use crate::time::Nanos;

/// The largest depth. An answer to `Fetch` of this size still fits into a frame.
pub(crate) const CHUNKS_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pipeline {
    chunks: usize,
    /// The shortest delay since a piece last moved alone.
    base_delay: Option<Nanos>,
}

impl Default for Pipeline {
    fn default() -> Self {
        Self { chunks: 1, base_delay: None }
    }
}

impl Pipeline {
    pub fn chunks(&self) -> usize {
        self.chunks
    }

    pub fn base_delay(&self) -> Option<Nanos> {
        self.base_delay
    }

    /// Records that `chunks` have moved within `delay`. The next pieces may take `slack` longer than the rule says.
    pub fn observe(&mut self, chunks: usize, delay: Nanos, slack: Nanos) {
        let delay = delay.max(Nanos::nanos(1));
        let base_delay = self.base_delay.filter(|_| chunks > 1).map_or(delay, |base| base.min(delay));
        self.chunks = next_depth(chunks, delay, base_delay, slack);
        self.base_delay = Some(base_delay);
    }
}

pub(crate) fn next_depth(chunks: usize, delay: Nanos, base_delay: Nanos, slack: Nanos) -> usize {
    let fitting = (base_delay.times(2) + slack).times(chunks as u64).0 / delay.0.max(1);
    (fitting.min(2 * chunks as u64) as usize).clamp(1, CHUNKS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pipeline_hides_latency_and_keeps_the_queue_short() {
        let mut pipeline = Pipeline::default();
        let mut settle = |latency: u64, per_chunk: u64| {
            for _ in 0..20 {
                let chunks = pipeline.chunks();
                pipeline.observe(chunks, Nanos::millis(latency + per_chunk * chunks as u64), Nanos::ZERO);
            }
            pipeline.chunks()
        };
        assert_eq!(settle(100, 10), 11);
        assert_eq!(settle(0, 1000), 2);
        assert_eq!(settle(5000, 1), CHUNKS_MAX);
    }
}
