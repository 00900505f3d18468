//! Converts the value of a hardware field from and to the text that users enter.

use crate::vm::hardware::{
    Bus, CacheMode, CardModel, ClockBase, CpuFlags, DisplayModel, Firmware, FirmwareSize,
    GenerationId, HyperV, OsType, PciAddresses, PciControllers, PciLocation, ScsiController,
    Smbios, SoundModel, TpmModel, ValueError, WatchdogAction,
};
use crate::vm::import::pve_config::parse_flag;
use crate::vm::size::ByteSize;

pub(super) trait FieldValue: Sized {
    fn parse(text: &str) -> Result<Self, ValueError>;

    fn format(&self) -> String;
}

/// Parses a text into an optional field.
pub(super) fn store<T: FieldValue>(field: &mut Option<T>, text: &str) -> Result<(), ValueError> {
    *field = Some(T::parse(text)?);
    Ok(())
}

impl FieldValue for bool {
    fn parse(text: &str) -> Result<Self, ValueError> {
        parse_flag(text).ok_or_else(|| ValueError::Switch(format!("{text:.40}")))
    }

    fn format(&self) -> String {
        self.to_string()
    }
}

/// A size of memory.
impl FieldValue for ByteSize {
    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(Self::parse_memory(text)?)
    }

    fn format(&self) -> String {
        if self.0 == 0 { "0".to_owned() } else { self.to_string() }
    }
}

impl FieldValue for String {
    fn parse(text: &str) -> Result<Self, ValueError> {
        Ok(text.to_owned())
    }

    fn format(&self) -> String {
        self.clone()
    }
}

/// Implements [`FieldValue`] with `FromStr` and `Display`.
macro_rules! values_from_text {
    ($($name:ty),* $(,)?) => {$(
        impl FieldValue for $name {
            fn parse(text: &str) -> Result<Self, ValueError> {
                text.parse().map_err(ValueError::from)
            }

            fn format(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

values_from_text!(u8, u32);
values_from_text!(Bus, CacheMode, CardModel, PciLocation);
values_from_text!(ClockBase, DisplayModel, FirmwareSize, ScsiController, SoundModel, TpmModel);
values_from_text!(CpuFlags, GenerationId, HyperV, PciAddresses, PciControllers, Smbios);
values_from_text!(Firmware, OsType, WatchdogAction);
