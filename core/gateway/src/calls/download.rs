//! The request with which a call begins to download a snapshot of its member.

use super::{Call, inbox::Completion, state::CallOutput};
use crate::{
    error::{self, Error},
    sessions::watch_connection,
};
use iosdb_core::{
    Index,
    message::{Admin, ClientRequest, ClientResponse},
};

impl Call {
    /// Asks for a snapshot whose index is at least `above`. The request uses the call's own connection to the node, so
    /// the node keeps the offered snapshot until the call ends.
    pub async fn request_download(&self, above: Index) -> Result<ClientResponse, Error> {
        self.inbox.borrow_mut().has_watch_connection = true;
        let request = self.start_request(|shared, id| {
            let request = ClientRequest::new(id.0, Admin::Snapshot { above }).with_caller(self.caller.clone());
            shared.sessions.send(watch_connection(self.id), request);
        });
        let Completion::Node(response) = self.wait_for_completion(request).await else {
            return Err(error::UNEXPECTED_REPLY);
        };
        if let ClientResponse::Snapshot { snapshot: Some(_), .. } = response {
            self.shared.borrow_mut().outputs.push(CallOutput::DownloadBegan(self.id));
        }
        Ok(response)
    }
}
