//! The cases of the search for costly requests: every combination of a request, a shape and a caller.

use crate::{
    etcd, floods, frames, native,
    parameters::StateParameters,
    request::{Interface, Request, Shape},
    routes,
    users::Caller,
};
use std::{fmt, sync::LazyLock};

/// All requests, ordered by [`Effect`](crate::Effect), so that those which destroy the state come last.
pub static REQUESTS: LazyLock<Vec<Request>> = LazyLock::new(|| {
    let tables = [native::requests(), etcd::requests(Interface::Grpc), etcd::requests(Interface::Json)];
    let mut all: Vec<Request> = tables
        .into_iter()
        .flatten()
        .chain(routes::requests())
        .chain(frames::requests())
        .chain(floods::requests())
        .collect();
    all.sort_by_key(|request| request.effect);
    all
});

/// A request, the shape in which it is sent, and the caller who sends it.
#[derive(Clone, Copy)]
pub struct Case {
    pub request: &'static Request,
    pub shape: Shape,
    pub caller: Caller,
}

impl Case {
    /// Returns all cases. A shape is left out if it gives the same encoding of the request as an earlier shape.
    pub fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        let parameters = StateParameters::new(32);
        for request in REQUESTS.iter() {
            let mut encodings = Vec::new();
            for shape in [Shape::Once, Shape::Long, Shape::Repeated, Shape::Logged] {
                let encoded = request.encode(&parameters, shape);
                if !encodings.contains(&encoded) {
                    encodings.push(encoded);
                    cases.extend(Caller::ALL.map(|caller| Self { request, shape, caller }));
                }
            }
        }
        cases
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {:?}, {}, {:?}", self.caller, self.request.interface, self.request.name, self.shape)
    }
}
