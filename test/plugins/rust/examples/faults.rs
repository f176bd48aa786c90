//! Fails as the header `x-fault` selects: `panic`, `loop` or `allocate`. For tests of our sandbox.
use proxy_wasm::traits::*;
use proxy_wasm::types::*;
use std::hint::black_box;

proxy_wasm::main! {{
    proxy_wasm::set_log_level(LogLevel::Info); // also makes the SDK log panics
    proxy_wasm::set_http_context(|_, _| Box::new(Faults::default()));
}}

#[derive(Default)]
struct Faults;

impl Context for Faults {}

impl HttpContext for Faults {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        match self.get_http_request_header("x-fault").as_deref() {
            Some("panic") => panic!("requested by x-fault"),
            Some("loop") => loop {
                black_box(());
            },
            Some("allocate") => loop {
                black_box(Vec::<u8>::with_capacity(16 << 20)).leak();
            },
            _ => Action::Continue,
        }
    }
}
