// The cases of `npm run bench`, by the names that `--only` takes.
import { postgresCase, redisCase } from "./cases/database-cases.ts";
import { denoCase } from "./cases/deno-case.ts";
import { idleCase, idleConnectionsCase } from "./cases/idle-cases.ts";
import { httpCase, plaintextCase } from "./cases/load-cases.ts";
import { ratesCase } from "./cases/rate-cases.ts";
import { downloadCase, iperfCase, longLinkCase } from "./cases/transfer-cases.ts";
import { undeclaredCase } from "./cases/undeclared-case.ts";
import type { Lab } from "./lab.ts";
import { FURTHER_LOADS, LOADS } from "./neighbours/loads.ts";
import { neighboursCase, withoutNeighboursCase } from "./neighbours/neighbours-case.ts";
import { grpcStreams, uploads } from "./production/bodies.ts";
import { luaCookies } from "./production/browser.ts";
import { browserOverHttp2 } from "./production/gateways.ts";
import { agedCase, productionCase } from "./production/production-case.ts";
import { sendRequests } from "./production/requests.ts";
import { featureCase } from "./production/run.ts";
import { servicesCase } from "./production/services-case.ts";
import type { Row } from "./table.ts";
import type { Pace } from "./turns.ts";

type Cases = { readonly [name: string]: (lab: Lab, pace: Pace) => Promise<Row[]> };

const RECONNECTING = { connections: 8, isReconnecting: true };

export const FEATURE_CASES: Cases = {
  bare: featureCase("A bare request", () => ({})),
  "bare-new": featureCase("A bare request on a new connection", () => ({
    requests: { headers: { Connection: ["close"] } },
    send: (contender, seconds) => sendRequests(contender, seconds, RECONNECTING.connections),
  })),
  gateway: featureCase("A browser's HTTP/2 request at a gateway", browserOverHttp2),
  lua: featureCase("Lua that reads headers and cookies", luaCookies),
  upload: featureCase("Uploads of 1 MB", () => uploads(1_048_576)),
  grpc: featureCase("Messages on gRPC streams", grpcStreams),
};

const BARE_CASES: Cases = {
  http: (lab, pace) => httpCase(lab, pace, 64),
  rates: ratesCase,
  redis50: (lab, pace) => redisCase(lab, pace, { connections: 50 }),
  redis1: (lab, pace) => redisCase(lab, pace, { connections: 1 }),
  "redis-new": (lab, pace) => redisCase(lab, pace, RECONNECTING),
  postgres: (lab, pace) => postgresCase(lab, pace, { connections: 16 }),
  "plaintext-new": plaintextCase,
  download: downloadCase,
  iperf: (lab, pace) => iperfCase(lab, pace, "upload"),
  "iperf-download": (lab, pace) => iperfCase(lab, pace, "download"),
  "long-tcp": (lab, pace) => longLinkCase(lab, pace, "TCP"),
  "long-http": (lab, pace) => longLinkCase(lab, pace, "HTTP"),
  connections: idleConnectionsCase,
  idle: idleCase,
};

const UNDECLARED_CASES: Cases = { undeclared: undeclaredCase };

const NEIGHBOUR_CASES: Cases = {
  neighbours: neighboursCase(LOADS),
  "neighbours-further": neighboursCase(FURTHER_LOADS),
  "no-neighbours": withoutNeighboursCase(LOADS),
};

export const CASES: Cases = {
  production: productionCase,
  aged: agedCase,
  services: servicesCase,
  ...FEATURE_CASES,
  ...BARE_CASES,
  ...UNDECLARED_CASES,
  ...NEIGHBOUR_CASES,
  deno: denoCase,
};
