//! Tests of the client side of a member that speaks only the native protocol.

mod native;
mod unauthenticated;

use super::{fixture::*, *};
use crate::gateway::NativeOnly;
use bytes::Bytes;
use iosdb_core::{
    Index, View,
    message::{Body, ClientRequest},
    wire::{FrameReader, PayloadArena},
};
use std::{
    io::{Read, Write},
    net::TcpStream,
};

impl Fixture {
    fn new(connections: usize) -> Self {
        Self::with(ClientLimits { connections, idle: Nanos::ZERO, ..ClientLimits::default() })
    }

    fn with(limits: ClientLimits) -> Self {
        Self::with_gateway(limits, |_| Box::new(NativeOnly::default()))
    }
}
