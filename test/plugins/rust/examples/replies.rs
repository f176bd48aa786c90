//! Replies with 401 unless `x-api-key` equals the configuration, which must not be empty.
//! Removes the key by replacing all headers. Replaces a 500 response with a 502.
use proxy_wasm::traits::*;
use proxy_wasm::types::*;

proxy_wasm::main! {{
    proxy_wasm::set_root_context(|_| Box::new(Replies::default()));
}}

#[derive(Clone, Default)]
struct Replies {
    key: Vec<u8>,
}

impl Context for Replies {}

impl RootContext for Replies {
    fn on_configure(&mut self, _: usize) -> bool {
        self.key = self.get_plugin_configuration().unwrap_or_default();
        !self.key.is_empty()
    }

    fn get_type(&self) -> Option<ContextType> {
        Some(ContextType::HttpContext)
    }

    fn create_http_context(&self, _: u32) -> Option<Box<dyn HttpContext>> {
        Some(Box::new(self.clone()))
    }
}

impl HttpContext for Replies {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        if self.get_http_request_header_bytes("X-Api-Key").as_ref() != Some(&self.key) {
            self.send_http_response(401, vec![("www-authenticate", "Key")], Some(b"no key\n"));
            return Action::Pause;
        }
        let headers = self.get_http_request_headers_bytes();
        let others = headers.iter().filter(|(name, _)| name != "x-api-key");
        self.set_http_request_headers_bytes(
            others
                .map(|(name, value)| (&name[..], &value[..]))
                .collect(),
        );
        Action::Continue
    }

    fn on_http_response_headers(&mut self, _: usize, _: bool) -> Action {
        if self.get_http_response_header(":status").as_deref() == Some("500") {
            self.send_http_response(502, vec![], Some(b"replaced\n"));
            return Action::Pause;
        }
        Action::Continue
    }
}
