//! PINION CATALOG, PINION JOB and PINION PLAN.

use pinion_protocol::resp::{Encoder, Request, parse_i64};
use pinion_runtime::ConnId;
use pinion_state::catalog;

use super::Context;

const USAGE: &str = "ERR use PINION JOB START version request, where the request is JSON such as \
                     {\"split\":{\"slot\":100}}; `pinionctl range` does that for you";
const NOT_LOADED: &str = "TRYAGAIN this node has not loaded the catalog yet";

impl Context<'_> {
    pub(super) fn tell_catalog(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.router.conns.get(conn) else { return };
        let mut reply = Vec::new();
        let mut encoder = Encoder::new(&mut reply, connection.protocol());
        match self.owner.catalog() {
            Some(catalog) => encoder.bulk(&serde_json::to_vec(&**catalog).expect("it is numbers and text")),
            None => encoder.error(NOT_LOADED.as_bytes()),
        }
        self.connections.answer_encoded(conn, &reply);
    }

    pub(super) fn describe_plan(&self, out: &mut Vec<u8>) {
        if let Some(outlook) = self.owner.outlook() {
            serde_json::to_writer(out, &outlook).expect("it is numbers and text");
        }
    }

    /// OK means that the request fits the catalog and was sent to its leader. The catalog shows whether it arrived.
    pub(super) fn ask_for_job(&mut self, conn: ConnId, request: &Request<'_>) {
        let outcome = self.send_job(request);
        self.connections.answer(conn, |encoder| match &outcome {
            Ok(()) => encoder.ok(),
            Err(text) => encoder.error(text.as_bytes()),
        });
    }

    fn send_job(&mut self, words: &Request<'_>) -> Result<(), String> {
        let version =
            parse_i64(words.arg(3)).filter(|_| words.arg(2).eq_ignore_ascii_case(b"start")).ok_or(USAGE)?;
        let request: catalog::Request = serde_json::from_slice(words.arg(4)).map_err(|_| USAGE)?;
        let known = self.owner.catalog().ok_or(NOT_LOADED)?.version;
        if u64::try_from(version) != Ok(known) {
            return Err(format!("TRYAGAIN the catalog has version {known} here: read it again"));
        }
        self.owner.request(request, "an operator asked for it").map_err(|refusal| format!("ERR {refusal}"))
    }
}
