// Measures our own code's cost of an HTTP/2 request, without the kernel. It runs an HTTP/2 client,
// a plaintext agent and an HTTP/2 app, with a hundred concurrent streams. `bun
// test/bench/micro/http2-cost.ts [pages|calls]` prints nanoseconds a request; --cpu-prof shows
// where they go.
import { nanosOf } from "./cost-proxy.ts";
import { STREAMS, turnsOf } from "./http2-driver.ts";

const TURNS = 1_000;

const isCalls = process.argv[2] === "calls";
const turn = turnsOf(isCalls);
const turns = (): void => {
  for (let i = 0; i < TURNS; i++) turn();
};
const cost = nanosOf(turns, TURNS * STREAMS);
console.log(`${isCalls ? "gRPC call" : "page"}, HTTP/2 on both sides: ${cost} ns a request`);
