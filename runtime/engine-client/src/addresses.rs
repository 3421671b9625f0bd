//! Parses the member addresses that an application passes to a client.

/// Returns each address as `host:port`. With TLS, an address may begin with `https://`.
pub fn parse_addresses(texts: impl IntoIterator<Item: ToString>, has_tls: bool) -> Result<Vec<String>, String> {
    let parse = |text: String| {
        let address = text.strip_prefix("https://").unwrap_or(&text);
        if !address.rsplit_once(':').is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok()) {
            return Err(format!("the address \"{text}\" is not HOST:PORT, such as 10.0.0.1:7200"));
        }
        if !has_tls && address != text {
            return Err(format!("the address \"{text}\" requires TLS; create the client with `with_tls`"));
        }
        Ok(address.to_owned())
    };
    let addresses: Vec<String> = texts.into_iter().map(|text| parse(text.to_string())).collect::<Result<_, _>>()?;
    if addresses.is_empty() {
        return Err("no address was given; pass the HOST:PORT of at least one member".to_owned());
    }
    Ok(addresses)
}
