//! Counts requests in shared data and in a metric. Each request waits for a queue and then a tick.
//! Adds the request headers `x-count`, `x-metric` and `x-stale-write`.
use proxy_wasm::hostcalls;
use proxy_wasm::traits::*;
use proxy_wasm::types::*;
use std::time::Duration;

proxy_wasm::main! {{
    proxy_wasm::set_root_context(|_| Box::new(Root::default()));
}}

#[derive(Default)]
struct Root {
    queue: u32,
    metric: u32,
    waiting: Vec<u32>,
}

impl Context for Root {}

impl RootContext for Root {
    fn on_configure(&mut self, _: usize) -> bool {
        self.queue = self.register_shared_queue("waiting");
        self.metric = hostcalls::define_metric(MetricType::Counter, "requests").unwrap();
        self.set_tick_period(Duration::from_millis(20));
        true
    }

    fn on_queue_ready(&mut self, queue: u32) {
        while let Ok(Some(id)) = self.dequeue_shared_queue(queue) {
            self.waiting
                .push(u32::from_le_bytes(id.try_into().unwrap()));
        }
    }

    fn on_tick(&mut self) {
        for id in self.waiting.drain(..) {
            if hostcalls::set_effective_context(id).is_ok() {
                hostcalls::resume_http_request().unwrap();
            }
        }
    }

    fn get_type(&self) -> Option<ContextType> {
        Some(ContextType::HttpContext)
    }

    fn create_http_context(&self, id: u32) -> Option<Box<dyn HttpContext>> {
        Some(Box::new(Request {
            id,
            queue: self.queue,
            metric: self.metric,
        }))
    }
}

struct Request {
    id: u32,
    queue: u32,
    metric: u32,
}

impl Context for Request {}

impl HttpContext for Request {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        let (stored, cas) = self.get_shared_data("count");
        let count = stored.map_or(0, |bytes| u32::from_le_bytes(bytes.try_into().unwrap())) + 1;
        self.set_shared_data("count", Some(&count.to_le_bytes()), cas)
            .unwrap();
        let stale = self.set_shared_data("count", None, Some(u32::MAX));
        hostcalls::increment_metric(self.metric, 2).unwrap();
        let metric = hostcalls::get_metric(self.metric).unwrap();
        self.add_http_request_header("x-count", &count.to_string());
        self.add_http_request_header("x-metric", &metric.to_string());
        self.add_http_request_header("x-stale-write", &format!("{stale:?}"));
        self.enqueue_shared_queue(self.queue, Some(&self.id.to_le_bytes()))
            .unwrap();
        Action::Pause
    }
}
