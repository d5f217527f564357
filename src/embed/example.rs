use std::error::Error;
use std::sync::Arc;

use bramble::config::{self, Command, Program};
use bramble::embed::{Host, Metered, Server};
use bramble::pb::etcdserverpb::{PutRequest, RangeRequest};
use bramble::pb::mvccpb::KeyValue;
use prost::Message as _;

/// Starts a member on `data_dir`, writes a key, reads it back and shuts down.
pub fn put_and_get(data_dir: &str) -> Result<KeyValue, Box<dyn Error>> {
    let flags = [format!("--data-dir={data_dir}")];
    let command = config::read(Program::Bramble, &flags, &[])
        .map_err(|error| format!("{:?}", error.cause))?;
    let Command::Serve(config) = command else {
        unreachable!("the flags ask for neither help nor the version")
    };
    let server = Server::start(&config, Host::real(), Arc::new(Metered))?;
    let handle = server.handle();

    // The response arrives once the write is durable.
    let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..PutRequest::default() };
    smol::block_on(handle.put(put)).map_err(|error| format!("put: {error:?}"))?;

    let get = RangeRequest { key: "greeting".into(), ..RangeRequest::default() };
    let mut result =
        smol::block_on(handle.range(&get)).map_err(|error| format!("range: {error:?}"))?;
    let mut found = Vec::new();
    // Each row is an encoded `KeyValue`.
    result.rows.take_while(|row| {
        found.push(KeyValue::decode(row));
        true
    })?;

    server.stop();
    server.wait()?;
    Ok(found.pop().ok_or("the key is missing")??)
}
