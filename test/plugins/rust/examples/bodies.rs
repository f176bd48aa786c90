//! Buffers both bodies. Converts the request's to upper case, and puts the response's in brackets.
//! Adds `x-plugin-trailer` to response trailers.
use proxy_wasm::traits::*;
use proxy_wasm::types::*;

proxy_wasm::main! {{
    proxy_wasm::set_http_context(|_, _| Box::new(Bodies::default()));
}}

#[derive(Default)]
struct Bodies;

impl Context for Bodies {}

impl HttpContext for Bodies {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        self.set_http_request_header("content-length", None);
        Action::Continue
    }

    fn on_http_request_body(&mut self, size: usize, is_end: bool) -> Action {
        if !is_end {
            return Action::Pause;
        }
        if let Some(body) = self.get_http_request_body(0, size) {
            self.set_http_request_body(0, size, &body.to_ascii_uppercase());
        }
        Action::Continue
    }

    fn on_http_response_headers(&mut self, _: usize, _: bool) -> Action {
        self.set_http_response_header("content-length", None);
        Action::Continue
    }

    fn on_http_response_body(&mut self, size: usize, is_end: bool) -> Action {
        if !is_end {
            return Action::Pause;
        }
        self.set_http_response_body(size, 0, b"]");
        self.set_http_response_body(0, 0, b"[");
        Action::Continue
    }

    fn on_http_response_trailers(&mut self, count: usize) -> Action {
        self.add_http_response_trailer("x-plugin-trailer", &count.to_string());
        Action::Continue
    }
}
