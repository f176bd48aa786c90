//! The benchmark's plug-in: reads two request headers, adds one, and adds a response header.
use proxy_wasm::traits::*;
use proxy_wasm::types::*;

proxy_wasm::main! {{
    proxy_wasm::set_http_context(|_, _| Box::new(Headers::default()));
}}

#[derive(Default)]
struct Headers;

impl Context for Headers {}

impl HttpContext for Headers {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        let method = self.get_http_request_header(":method").unwrap_or_default();
        let user = self.get_http_request_header("x-user").unwrap_or_default();
        self.add_http_request_header("x-plugin", &(method + ":" + &user));
        Action::Continue
    }

    fn on_http_response_headers(&mut self, _: usize, _: bool) -> Action {
        self.add_http_response_header("x-plugin-response", "1");
        Action::Continue
    }
}
