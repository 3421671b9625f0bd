//! The messages of etcd and of Ios, generated from the definitions in `core/gateway/proto`.
//!
//! `UPDATE_EXPECT=1 cargo run -p codegen --features compiler` regenerates them.

#[rustfmt::skip]
pub mod authpb;
#[rustfmt::skip]
pub mod etcdserverpb;
#[rustfmt::skip]
pub mod iospb;
#[rustfmt::skip]
pub mod mvccpb;
#[rustfmt::skip]
pub mod v3electionpb;
#[rustfmt::skip]
pub mod v3lockpb;

/// The definitions of all messages and services, as an encoded `FileDescriptorSet`.
pub const DEFINITIONS: &[u8] = include_bytes!("definitions.bin");
