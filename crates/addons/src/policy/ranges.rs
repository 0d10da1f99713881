//! Sets of addresses or ports, as ranges of numbers.

use std::collections::{BTreeMap, BTreeSet};

/// The first and the last number of a range.
pub(super) type Range = (u32, u32);

/// Ascending ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ranges(Vec<Range>);

impl FromIterator<Range> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range>>(ranges: I) -> Self {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let joins = next.0 <= kept.1.saturating_add(1);
            if joins {
                kept.1 = kept.1.max(next.1);
            }
            joins
        });
        Self(ranges)
    }
}

impl Ranges {
    pub(super) const EVERYTHING: Range = (0, u32::MAX);

    pub(super) fn iter(&self) -> impl Iterator<Item = Range> + use<'_> {
        self.0.iter().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_everything(&self) -> bool {
        self.0 == [Self::EVERYTHING]
    }

    pub(super) fn contains(&self, number: u32) -> bool {
        let candidate = self.0.get(self.0.partition_point(|range| range.1 < number));
        candidate.is_some_and(|range| range.0 <= number)
    }

    /// Returns the parts of `whole` between these ranges.
    pub(super) fn gaps_in(&self, whole: Range) -> Vec<Range> {
        let starts = [Some(0)].into_iter().chain(self.iter().map(|range| range.1.checked_add(1)));
        let ends = self.iter().map(|range| range.0.checked_sub(1)).chain([Some(u32::MAX)]);
        let gaps = starts.zip(ends).filter_map(|(first, last)| first.zip(last));
        let clipped = gaps.map(|(first, last)| (first.max(whole.0), last.min(whole.1)));
        clipped.filter(|(first, last)| first <= last).collect()
    }
}

/// Turns grants, each of some ports to some peers, into disjoint ranges of peers with all their ports.
pub(super) fn flatten(grants: impl IntoIterator<Item = (Ranges, Ranges)>) -> Vec<(Range, Ranges)> {
    let mut by_ports = BTreeMap::<Ranges, Vec<Range>>::new();
    for (peers, ports) in grants.into_iter().filter(|(_, ports)| !ports.is_empty()) {
        by_ports.entry(ports).or_default().extend(peers.iter());
    }
    // Each edge of a range of peers turns its ports on or off.
    let mut edges = BTreeMap::<u32, Vec<&Ranges>>::new();
    for (ports, peers) in &by_ports {
        for (first, last) in Ranges::from_iter(peers.iter().copied()).iter() {
            for edge in [Some(first), last.checked_add(1)].into_iter().flatten() {
                edges.entry(edge).or_default().push(ports);
            }
        }
    }
    let ends = edges.keys().skip(1).map(|next| next - 1).chain([u32::MAX]);
    let (mut active, mut segments) = (BTreeSet::new(), Vec::new());
    for ((first, toggled), last) in edges.iter().zip(ends) {
        for ports in toggled {
            if !active.remove(ports) {
                active.insert(*ports);
            }
        }
        let ports: Ranges = active.iter().flat_map(|ports| ports.iter()).collect();
        segments.extend((!ports.is_empty()).then_some(((*first, last), ports)));
    }
    segments
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The numbers at both ends, where an overflow would show.
    fn numbers() -> Vec<u32> {
        (0..8).chain(u32::MAX - 7..=u32::MAX).collect()
    }

    fn range() -> impl Strategy<Value = Range> {
        let number = || proptest::sample::select(numbers());
        (number(), number()).prop_map(|(one, other)| (one.min(other), one.max(other)))
    }

    fn covers(ranges: &[Range], number: u32) -> bool {
        ranges.iter().any(|range| (range.0..=range.1).contains(&number))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn flattened_grants_allow_the_same_and_do_not_overlap(
            grants in vec((vec(range(), 0..3), vec(range(), 0..3)), 0..5),
        ) {
            let sets = grants.iter().cloned();
            let flat = flatten(sets.map(|(peers, ports)| (Ranges::from_iter(peers), Ranges::from_iter(ports))));
            prop_assert!(flat.array_windows().all(|[one, next]| one.0.1 < next.0.0));
            for (peer, port) in numbers().into_iter().flat_map(|peer| numbers().into_iter().map(move |port| (peer, port))) {
                prop_assert_eq!(
                    flat.iter().any(|(peers, ports)| covers(&[*peers], peer) && ports.contains(port)),
                    grants.iter().any(|(peers, ports)| covers(peers, peer) && covers(ports, port))
                );
            }
        }

        #[test]
        fn gaps_are_what_the_exceptions_leave(whole in range(), exceptions in vec(range(), 0..4)) {
            let gaps = Ranges::from_iter(exceptions.clone()).gaps_in(whole);
            for number in numbers() {
                prop_assert_eq!(covers(&gaps, number), covers(&[whole], number) && !covers(&exceptions, number));
            }
        }
    }
}
