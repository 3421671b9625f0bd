//! The rules on which safety rests.

pub mod choice;
