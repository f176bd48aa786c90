// The thread of soak.ts that waits for wrk. It receives a contender, and replies with a minute's result.
import type { Contender } from "#test/bench/cases/load-cases.ts";
import { sendRequests } from "./requests.ts";

declare const self: Worker;

self.onmessage = ({ data }) => self.postMessage(sendRequests(data as Contender, 60));
