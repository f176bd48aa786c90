// Measures our own code's cost of an HTTP/2 request at a gateway, without kernel and TLS. `bun
// test/bench/micro/gateway-cost.ts` prints nanoseconds a request; --cpu-prof shows where they go.
import { nanosOf } from "./cost-proxy.ts";
import { edgeTurns, REQUESTS_A_TURN } from "./gateway-driver.ts";

const TURNS = 40;

const turn = edgeTurns();
const turns = (): void => {
  for (let i = 0; i < TURNS; i++) turn();
};
console.log(`gateway, HTTP/2: ${nanosOf(turns, TURNS * REQUESTS_A_TURN)} ns a request`);
