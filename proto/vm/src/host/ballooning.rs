//! Automatic ballooning: how much memory each VM with a minimum keeps while its host runs short.
//!
//! As in Proxmox VE, the host aims at a fifth of its memory being free. Each step is computed from
//! what the guests really have, so a guest without a driver only leaves more for the next step.

use peerage_guest::vm::ByteSize;

/// The most that a VM gives up in one step. The guest needs time to drop its caches.
const SHRINK_STEP_MAX: ByteSize = ByteSize::mib(256);

/// A running VM that may be shrunk.
#[derive(Debug, Clone, Copy)]
pub struct Balloon {
    /// The least memory that it keeps.
    pub minimum: ByteSize,
    /// The memory that its guest has now.
    pub current: ByteSize,
    /// Its full memory.
    pub maximum: ByteSize,
}

impl Balloon {
    fn spare_bytes(&self) -> u64 {
        self.current.0.saturating_sub(self.minimum.0)
    }

    fn missing_bytes(&self) -> u64 {
        self.maximum.0.saturating_sub(self.current.0)
    }
}

/// Returns the memory that each VM should have next, on a host with this much `free` memory.
pub fn next_sizes(balloons: &[Balloon], total: ByteSize, free: ByteSize) -> Vec<ByteSize> {
    let reserve = total.0 / 5;
    // Between the two thresholds nothing changes, so that the balloons do not oscillate.
    let plenty = reserve + total.0 / 20;
    let shortage = reserve.saturating_sub(free.0);
    let surplus = free.0.saturating_sub(plenty);

    let all_spare = balloons.iter().map(Balloon::spare_bytes).sum();
    let all_missing = balloons.iter().map(Balloon::missing_bytes).sum();

    let mut sizes = Vec::new();
    for vm in balloons {
        let taken = share(shortage, vm.spare_bytes(), all_spare).min(SHRINK_STEP_MAX.0);
        let given = share(surplus, vm.missing_bytes(), all_missing);
        let size = ByteSize(vm.current.0 + given - taken).aligned();
        sizes.push(size.max(vm.minimum).min(vm.maximum));
    }
    sizes
}

/// Returns the part of `amount` that `weight` has of `all_weights`, and at most `weight`.
fn share(amount: u64, weight: u64, all_weights: u64) -> u64 {
    if amount >= all_weights {
        return weight;
    }
    // The quotient is below `weight`.
    (u128::from(amount) * u128::from(weight) / u128::from(all_weights)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the next sizes of VMs of 4,000 MiB on a host of 10,000 MiB.
    fn next_mib(minimum_and_current: &[[u64; 2]], free: u64) -> Vec<u64> {
        let balloon = |&[minimum, current]: &[u64; 2]| Balloon {
            minimum: ByteSize::mib(minimum),
            current: ByteSize::mib(current),
            maximum: ByteSize::mib(4000),
        };
        let balloons: Vec<Balloon> = minimum_and_current.iter().map(balloon).collect();
        let sizes = next_sizes(&balloons, ByteSize::mib(10_000), ByteSize::mib(free));
        sizes.into_iter().map(|size| size.0 >> 20).collect()
    }

    #[test]
    fn shortage_is_shared_by_what_each_vm_can_spare() {
        assert_eq!(next_mib(&[[1000, 4000], [3000, 4000]], 1800), [3850, 3950]);
        assert_eq!(next_mib(&[[1000, 4000], [3000, 3100], [2000, 2000]], 0), [3744, 3036, 2000]);
    }

    #[test]
    fn memory_returns_only_once_the_host_has_plenty() {
        let shrunk = [[1000, 1000], [1000, 3000]];
        assert_eq!(next_mib(&shrunk, 2400), [1000, 3000]);
        assert_eq!(next_mib(&shrunk, 2900), [1300, 3100]);
        assert_eq!(next_mib(&shrunk, 9000), [4000, 4000]);
    }

    #[test]
    fn vm_below_a_raised_minimum_grows_even_in_a_shortage() {
        assert_eq!(next_mib(&[[2000, 1000]], 0), [2000]);
    }
}
