// A data thread's handlers of the main thread's queries (agent/control/supervisor/thread-queries.ts).

import type { CredentialState } from "#agent/base/net/tls-settings.ts";
import type { Query } from "#agent/contracts/mesh/pending-queries.ts";
import type { ThreadQueries, ThreadQueryName } from "#agent/control/supervisor/thread-queries.ts";
import { CONNECT_QUEUE } from "#agent/os/tcp/listener-names.ts";
import { findListeningPorts } from "#agent/proxy/connect-check/listening-apps.ts";
import { countRemainingTraffic } from "#agent/proxy/handover/remaining-traffic.ts";
import type { ListeningThread } from "./listeners.ts";
import type { Rebalancer } from "./rebalance.ts";

type QueryDeps = ListeningThread & { readonly rebalancer: Rebalancer };

/** They take a callback, so that a reply is sent in order with the thread's other messages. */
type Handlers = {
  readonly [Name in ThreadQueryName]: (
    reply: (result: ReturnType<ThreadQueries[Name]>) => void,
    ...body: Parameters<ThreadQueries[Name]>
  ) => void;
};

export function queryHandler(deps: QueryDeps): (query: Query<ThreadQueryName>) => void {
  const { logs, decisions, calls, rebalancer, sets, datagrams, names, send } = deps;
  const readCalls = callReader(deps);
  const handlers: Handlers = {
    decision: (reply, id) => reply(decisions.find(id)),
    tap: (reply, tap) => logs.withOutputs((outputs) => reply(outputs.read(tap))),
    recall: (reply, query) => reply(logs.recorder.recall(query, decisions)),
    calls: (reply, { withOpen }) => reply(readCalls(withOpen)),
    probe: (reply, services) =>
      void deps.loop
        .waitFor(import("#agent/proxy/connect-check/probe-services.ts"))
        .then(({ probeServices }) => probeServices(deps.plane, services))
        .then(reply, () => reply([])),
    remaining: (reply) => reply(countRemainingTraffic(deps.plane)),
    listening: (reply) => findListeningPorts(deps.plane, reply),
    redirected: (reply) => reply(calls.redirected.list()),
    reply_candidates: (reply, ends) =>
      reply(ends.map((one) => datagrams.proxy.value?.candidatesFor(one) ?? [])),
    gateways(reply, settings) {
      const { gateways } = sets;
      const replyWith = (credentials: readonly CredentialState[]): void =>
        reply({ credentials, unboundTcp: gateways?.unbound ?? [], unboundUdp: datagrams.unbound });
      if (gateways === undefined) replyWith([]);
      else gateways.inspect(settings, replyWith);
    },
    sockets(reply) {
      rebalancer.pause();
      deps.repair.pause();
      const fd = deps.connectCheck.value?.queue.fd;
      const queue = fd === undefined ? [] : [{ fd, name: CONNECT_QUEUE }];
      reply([...sets.sockets, ...datagrams.sockets(), ...(names?.sockets() ?? []), ...queue]);
    },
    end(reply) {
      names?.handOver();
      reply(undefined);
    },
  };
  return ({ name, requestId, body }) =>
    handlers[name](
      (result: unknown) => send({ type: "reply", name, requestId, result }),
      body as never,
    );
}

/** Bounds the scans of all open connections that operators' dry runs can cause. */
const OPEN_SCAN_INTERVAL_MS = 60_000;

/** An open connection counts as seen now, however long ago it began. */
function callReader({ loop, plane }: QueryDeps) {
  let scannedMs = Number.NEGATIVE_INFINITY;
  return (withOpen: boolean) => {
    if (withOpen && loop.nowMs() - scannedMs >= OPEN_SCAN_INTERVAL_MS) {
      scannedMs = loop.nowMs();
      for (const connection of plane.context.open.all()) connection.recordOpen?.();
    }
    return plane.calls.take();
  };
}
