//! The product of requests, shapes and callers.

use crate::{
    etcd, floods, frames, native,
    request::{Door, Request, Shape},
    routes,
    scene::Scene,
    users::Caller,
};
use std::{fmt, sync::LazyLock};

/// The requests that harm the state come last.
pub static REQUESTS: LazyLock<Vec<Request>> = LazyLock::new(|| {
    let doors = [native::requests(), etcd::requests(Door::Grpc), etcd::requests(Door::Json)];
    let mut all: Vec<Request> = doors
        .into_iter()
        .flatten()
        .chain(routes::requests())
        .chain(frames::requests())
        .chain(floods::requests())
        .collect();
    all.sort_by_key(|request| request.effect);
    all
});

#[derive(Clone, Copy)]
pub struct Case {
    pub request: &'static Request,
    pub shape: Shape,
    pub caller: Caller,
}

impl Case {
    /// Leaves out the shapes that make no difference to a request.
    pub fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        let scene = Scene::new(32);
        for request in REQUESTS.iter() {
            let mut known = Vec::new();
            for shape in [Shape::Once, Shape::Long, Shape::Repeated, Shape::Logged] {
                let wire = request.encode(&scene, shape);
                if !known.contains(&wire) {
                    known.push(wire);
                    cases.extend(Caller::ALL.map(|caller| Self { request, shape, caller }));
                }
            }
        }
        cases
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {:?}, {}, {:?}", self.caller, self.request.door, self.request.name, self.shape)
    }
}
