//! Chooses how many chunks of a transfer are in flight at once. A chunk is a snapshot block on a link or in a sync, or
//! one part of a fetch.
//!
//! Latency is paid once for all chunks in the pipeline, so a distant peer or a slow sync needs a deep pipeline. But
//! votes wait behind those chunks, so a link with little bandwidth or a slow disk needs a shallow one. As a compromise,
//! the depth is the number of chunks that can be transferred in twice the time that a single chunk takes. The depth at
//! most doubles with each sample.

use crate::time::Nanos;

/// The largest depth. A response to `Fetch` with this many chunks still fits into a frame.
pub(crate) const CHUNKS_MAX: usize = 128;

/// The depth of a transfer's pipeline, which adapts to the observed delays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pipeline {
    chunks: usize,
    /// The shortest delay observed since the last transfer of a single chunk.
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

    /// Records that `chunks` chunks were transferred within `delay`, and adapts the depth. The next transfer may take
    /// twice the base delay plus `slack`.
    pub fn observe(&mut self, chunks: usize, delay: Nanos, slack: Nanos) {
        let delay = delay.max(Nanos(1));
        let base_delay = self.base_delay.filter(|_| chunks > 1).map_or(delay, |base| base.min(delay));
        self.chunks = next_depth(chunks, delay, base_delay, slack);
        self.base_delay = Some(base_delay);
    }
}

/// The number of chunks that fit into `2 * base_delay + slack`, given that `chunks` chunks took `delay`. The result is
/// at most twice `chunks`.
pub(crate) fn next_depth(chunks: usize, delay: Nanos, base_delay: Nanos, slack: Nanos) -> usize {
    let chunks_that_fit = (base_delay.times(2) + slack).times(chunks as u64).0 / delay.0.max(1);
    (chunks_that_fit.min(2 * chunks as u64) as usize).clamp(1, CHUNKS_MAX)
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
