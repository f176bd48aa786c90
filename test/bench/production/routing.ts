// The actions of a route, applied to a browser's requests.
import { plainCluster } from "#test/bench/envoy.ts";
import { addressOf } from "#test/bench/hosts.ts";
import { BACKEND_PORT, PEER_BACKEND_PORT } from "#test/bench/peers.ts";
import { browser } from "./browser.ts";
import { virtualService } from "./matching.ts";
import { expectResponse, runClient, sendRequests } from "./requests.ts";
import { combine, type Features } from "./scenario.ts";

export function cors(): Features {
  const corsPolicy = {
    allowOrigins: [{ exact: "https://example.com" }, { regex: "https://[a-z]+\\.example\\.com" }],
    allowMethods: ["GET", "POST"],
    exposeHeaders: ["x-total-count"],
    allowCredentials: true,
  };
  return combine(browser(), virtualService([{ corsPolicy }]), {
    verify: (contender, requests) =>
      expectResponse(contender, requests, /access-control-allow-origin: https:..shop/i),
  });
}

export function headerEdits(): Features {
  const headers = {
    request: {
      set: {
        "x-user": "%REQ(x-csrf-token)%",
        "x-real-ip": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
        "x-request-start": "t=%START_TIME(%s.%3f)%",
      },
      add: { "x-environment": "production" },
      remove: ["pragma", "x-debug"],
    },
    response: {
      set: {
        "strict-transport-security": "max-age=31536000",
        "x-served-by": "%UPSTREAM_HOST%",
      },
      remove: ["x-powered-by"],
    },
  };
  const rewrite = { uriRegexRewrite: { match: "^/api/(v[0-9]+)/(.*)$", rewrite: "/\\2/\\1" } };
  return combine(browser(), virtualService([{ headers, rewrite }]), {
    verify(contender, requests) {
      for (const expected of [/uri=\/echo\/v1 user=\w{32} /, /x-served-by: 10\./])
        expectResponse(contender, { ...requests, paths: ["/api/v1/echo"] }, expected);
    },
  });
}

/** The copies go in plaintext to nginx on the client's host. */
export function mirror(): Features {
  const destination = { host: "plain.bench", port: { number: BACKEND_PORT } };
  const status = ["curl", "-sS", `http://127.0.0.1:${PEER_BACKEND_PORT}/status`];
  return combine(browser(), virtualService([{ mirror: destination }]), {
    outbound: { clusters: [plainCluster(destination.host, [addressOf("a")], PEER_BACKEND_PORT)] },
    send(contender, seconds) {
      const received = () => Number(/\d+ \d+ (\d+)/.exec(runClient(contender, status))?.[1]);
      const before = received();
      const load = sendRequests(contender, seconds);
      const copies = received() - before;
      if (copies >= load.requests) return load;
      throw new Error(`${contender.name} mirrored ${copies} of ${load.requests} requests`);
    },
  });
}
