// The cases of `npm run bench`, by the names that `--only` takes.
import { arrivalCase } from "./cases/arrival-case.ts";
import { bulkCase } from "./cases/bulk-case.ts";
import { changeCase } from "./cases/change-case.ts";
import { compressionCase } from "./cases/compression-case.ts";
import { smallTcpCase } from "./cases/connection-cases.ts";
import { consulCase } from "./cases/consul-case.ts";
import { datagramCase } from "./cases/datagram-case.ts";
import { denoCase } from "./cases/deno-case.ts";
import { edgeCase } from "./cases/gateway-case.ts";
import { http2Case } from "./cases/http2-cases.ts";
import { connectionsCase, idleCase } from "./cases/idle-cases.ts";
import { hopCase, type Pace, pairCase } from "./cases/load-cases.ts";
import { loginCase } from "./cases/login-case.ts";
import { pluginCase } from "./cases/plugin-case.ts";
import { quotaCase } from "./cases/quota-case.ts";
import { ratesCase, youngCase } from "./cases/rate-cases.ts";
import { refusedCase } from "./cases/refused-case.ts";
import { scaleCase } from "./cases/scale-case.ts";
import type { Lab } from "./lab.ts";
import { FEATURE_SCENARIOS } from "./production/features.ts";
import { matchingCase } from "./production/matching-case.ts";
import { productionCase } from "./production/production-case.ts";
import { runScenarios } from "./production/run.ts";
import type { Row } from "./table.ts";
import { memoryCase, startCase } from "./targets/agent-cases.ts";
import {
  besideBulkCase,
  connectCase,
  lossCase,
  postgresCase,
  redisCase,
} from "./targets/database-cases.ts";
import { http2LinkCase } from "./targets/http2-link-case.ts";
import { tracesCase } from "./targets/traces-case.ts";
import { downloadCase, iperfCase, longLinkCase } from "./targets/transfer-cases.ts";

type Cases = { readonly [name: string]: (lab: Lab, pace: Pace) => Promise<Row[]> };

const RECONNECTING = { connections: 8, isReconnecting: true };

/** The cases whose targets are relative to the baseline, or to no mesh. */
export const TARGET_CASES: Cases = {
  redis50: (lab, pace) => redisCase(lab, pace, { connections: 50 }, { must: 0.58, goal: 0.42 }),
  redis1: (lab, pace) => redisCase(lab, pace, { connections: 1 }, { must: 0.95, goal: 0.7 }),
  "redis-new": (lab, pace) => redisCase(lab, pace, RECONNECTING, { must: 0.4, goal: 0.18 }),
  connect: connectCase,
  postgres: (lab, pace) => postgresCase(lab, pace, { connections: 16 }),
  "postgres-new": (lab, pace) => postgresCase(lab, pace, RECONNECTING),
  memory: memoryCase,
  download: downloadCase,
  iperf: iperfCase,
  "long-http": (lab, pace) => longLinkCase(lab, pace, "HTTP"),
  "long-grpc": (lab, pace) => longLinkCase(lab, pace, "gRPC"),
  "long-http2": http2LinkCase,
  "long-tcp": (lab, pace) => longLinkCase(lab, pace, "TCP"),
  traces: tracesCase,
  "p99-same-port": (lab, pace) => besideBulkCase(lab, pace, { isSamePort: true }),
  "p99-other-port": (lab, pace) => besideBulkCase(lab, pace, { isSamePort: false }),
  "p99-slow-link": (lab, pace) =>
    besideBulkCase(lab, pace, { isSamePort: true, linkMegabits: 100 }),
  "p99-loss": lossCase,
  start: startCase,
};

/** The cases that only compare with a peer also compare with the executable of `--old`. */
const oldOf = (lab: Lab, pace: Pace) => (pace.hasOld === true ? lab.old() : undefined);

export const CASES: Cases = {
  production: productionCase,
  features: (lab, pace) => runScenarios(lab, pace, FEATURE_SCENARIOS),
  matching: matchingCase,
  ...TARGET_CASES,
  idle: async (lab, pace) => idleCase(lab.mesh, await oldOf(lab, pace)),
  connections: (lab) => connectionsCase(lab.mesh),
  hop: async (lab, pace) => hopCase(lab.mesh, await lab.peers(), pace, await oldOf(lab, pace)),
  pair: async (lab, pace) => pairCase(lab.mesh, await lab.peers(), pace, await oldOf(lab, pace)),
  bulk: async (lab, pace) => bulkCase(lab.mesh, await lab.peers(), pace),
  small: async (lab, pace) => smallTcpCase(lab.mesh, await lab.peers(), pace),
  young: async (lab, pace) => youngCase(lab.mesh, await oldOf(lab, pace), pace),
  rates: async (lab, pace) => ratesCase(lab.mesh, await lab.peers(), pace, await oldOf(lab, pace)),
  http2: (lab, pace) => http2Case(lab.mesh, pace),
  edge: (lab, pace) => lab.peers().then(() => edgeCase(lab.mesh, pace)),
  compression: (lab, pace) => compressionCase(lab.mesh, pace),
  consul: (lab, pace) => consulCase(lab.mesh, pace),
  datagrams: (lab, pace) => datagramCase(lab.mesh, pace),
  arrivals: (lab, pace) => arrivalCase(lab.mesh, pace),
  change: (_, pace) => changeCase(pace.rounds),
  refused: (_, pace) => refusedCase(pace.rounds),
  quota: (lab, pace) => quotaCase(lab.mesh, pace),
  login: (lab, pace) => loginCase(lab.mesh, pace),
  plugins: (lab, pace) => pluginCase(lab.mesh, pace),
  scale: (lab, pace) => scaleCase(lab.mesh, pace),
  deno: denoCase,
};

/** A run of all cases gives these fewer rounds, to save time. The page's summary quotes none of them. */
export const SHORTENED = {
  rounds: 3,
  names: ["long-http2", "hop", "bulk", "small", "edge", "datagrams", "arrivals", "refused"],
};
