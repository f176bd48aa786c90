//! Sets the property `note`. Replies with one line for each dotted name in the comma-separated
//! header `x-properties`.
use proxy_wasm::traits::*;
use proxy_wasm::types::*;

proxy_wasm::main! {{
    proxy_wasm::set_http_context(|_, _| Box::new(Properties::default()));
}}

#[derive(Default)]
struct Properties;

impl Context for Properties {}

impl HttpContext for Properties {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        self.set_property(vec!["note"], Some(b"stored"));
        let names = self
            .get_http_request_header("x-properties")
            .unwrap_or_default();
        let mut body = String::new();
        for name in names.split(',') {
            body += &match self.get_property(name.split('.').collect()) {
                Some(value) => format!("{name}={}\n", value.escape_ascii()),
                None => format!("{name} is absent\n"),
            };
        }
        self.send_http_response(200, vec![], Some(body.as_bytes()));
        Action::Pause
    }
}
