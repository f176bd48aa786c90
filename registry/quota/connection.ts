// Connects an authenticated host's WebSocket to the quota server.
import type { WebSocket } from "ws";
import { stackOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import type { QuotaServer } from "./quota-server.ts";

/** A host that leaves more responses unread is disconnected. */
const UNSENT_BYTES_MAX = 1 << 20;

interface QuotaConnectionDeps {
  readonly server: QuotaServer;
  readonly log: Log;
  /** False once the certificate has expired, or its host has left the mesh. */
  isAuthorized(): boolean;
}

export function serveQuota(
  ws: WebSocket,
  host: string,
  { server, log, isAuthorized }: QuotaConnectionDeps,
): void {
  const peer = server.accept(host, {
    send: (text) => (ws.bufferedAmount > UNSENT_BYTES_MAX ? ws.terminate() : ws.send(text)),
    close: (reason) => ws.close(1008, reason),
  });
  ws.on("message", (data: Buffer) => {
    try {
      if (ws.readyState === ws.OPEN && isAuthorized()) peer.onText(String(data));
      else ws.terminate();
    } catch (cause) {
      log.error("internal error while granting tokens", { host, cause: stackOf(cause) });
      ws.terminate();
    }
  });
  ws.on("ping", () => ws.terminate()); // agents send none, and pings would bypass the rate limit
  ws.on("error", (cause) => log.debug("quota connection error", { host, cause: cause.message }));
  ws.on("close", () => peer.onClose());
}
