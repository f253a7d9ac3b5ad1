//! Methods that a wrapper passes on unchanged.

/// Implements each method by calling the method of the same name on a field.
macro_rules! forward {
    ($field:tt: $(fn $name:ident $parameters:tt $(-> $result:ty)?;)+) => {
        $($crate::forward::forward!(@one $field $name $parameters $($result)?);)+
    };
    (@one $field:tt $name:ident (&self $(, $value:ident: $type:ty)*) $($result:ty)?) => {
        fn $name(&self $(, $value: $type)*) $(-> $result)? {
            self.$field.$name($($value),*)
        }
    };
    (@one $field:tt $name:ident (&mut self $(, $value:ident: $type:ty)*) $($result:ty)?) => {
        fn $name(&mut self $(, $value: $type)*) $(-> $result)? {
            self.$field.$name($($value),*)
        }
    };
}

/// Forwards all methods of a `Backend` to a field, except `snapshot`, `scrub_snapshot`, `begin` and
/// `checkpoint`.
macro_rules! forward_upkeep {
    ($field:tt) => {
        $crate::forward::forward! { $field:
            fn name(&self) -> &'static str;
            fn durable(&self) -> $crate::backend::Applied;
            fn hurry(&self);
            fn lock_in_memory(&self);
            fn expect_writes(&self, count: u64);
            fn wants_checkpoint(&self, has_time: bool) -> bool;
            fn checkpoint_reason(&self, has_time: bool) -> Option<$crate::backend::CheckpointReason>;
            fn lacks_room(&self) -> bool;
            fn wants_vacuum(&self, idle: bool) -> bool;
            fn start_vacuum(&self, extent: $crate::backend::VacuumExtent);
            fn vacuums(&self) -> bool;
            fn truncate_step(&self, max_bytes: u64) -> $crate::backend::Result<bool>;
            fn stats(&self) -> $crate::backend::Stats;
            fn value_stats(&self) -> $crate::backend::ValueStats;
            fn check(&self) -> $crate::backend::Result<$crate::backend::CheckReport>;
            fn scrub_step(&self, budget_bytes: u64) -> $crate::backend::ScrubStep;
            fn scrub_position(&self) -> Vec<u8>;
            fn resume_scrub(&self, position: &[u8]);
            fn damage(&self) -> $crate::backend::Damage;
            fn suspect_damage(&self);
        }
    };
}

pub(crate) use {forward, forward_upkeep};
