//! Stands in for the module `tls` when the feature `tls` is off. Its types cannot be instantiated.

#[derive(Debug)]
pub enum Certificates {}

impl Certificates {
    pub fn session(&self) -> std::io::Result<Session> {
        match *self {}
    }
}

#[derive(Debug)]
pub enum Session {}

impl Session {
    pub(crate) fn receive(&mut self, _: &[u8], _: impl FnMut(&[u8])) -> Result<(), String> {
        match *self {}
    }

    pub(crate) fn send(&mut self, _: &[u8]) {}

    pub(crate) fn unsent(&self) -> usize {
        match *self {}
    }

    pub(crate) fn close(&mut self) {}

    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        match *self {}
    }
}
