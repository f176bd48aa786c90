//! Posts to the cluster in `x-cluster`, at the path in `x-call-path`. After a 200, the request
//! continues with the body's length in `x-call-bytes`. Otherwise replies with 403 and that body.
use proxy_wasm::traits::*;
use proxy_wasm::types::*;
use std::time::Duration;

proxy_wasm::main! {{
    proxy_wasm::set_http_context(|_, _| Box::new(Calls::default()));
}}

#[derive(Default)]
struct Calls;

impl Context for Calls {
    fn on_http_call_response(&mut self, _: u32, headers: usize, size: usize, _: usize) {
        if headers == 0 {
            return self.send_http_response(504, vec![], Some(b"call failed"));
        }
        if self.get_http_call_response_header(":status").as_deref() != Some("200") {
            let body = self.get_http_call_response_body(0, size);
            return self.send_http_response(403, vec![], body.as_deref());
        }
        self.add_http_request_header("x-call-bytes", &size.to_string());
        self.resume_http_request();
    }
}

impl HttpContext for Calls {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        let cluster = self
            .get_http_request_header("x-cluster")
            .unwrap_or_default();
        let path = self
            .get_http_request_header("x-call-path")
            .unwrap_or("/".into());
        let headers = vec![
            (":method", "POST"),
            (":path", &path),
            (":authority", "auth"),
        ];
        let timeout = Duration::from_secs(5);
        if let Err(status) =
            self.dispatch_http_call(&cluster, headers, Some(b"check"), vec![], timeout)
        {
            self.send_http_response(500, vec![], Some(format!("{status:?}").as_bytes()));
        }
        Action::Pause
    }
}
