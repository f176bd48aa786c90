// A pool of HTTP/2 client connections: a few per peer, each carrying many virtual connections.

import { assert } from "#agent/base/assert.ts";
import type { Http2Options, Stream } from "#agent/base/net/net.ts";
import { isUnfitForReuse } from "#agent/base/net/net.ts";
import {
  ClientConnection,
  type ClientEvents,
  type ClientOptions,
} from "#agent/protocol/http2/client-connection.ts";
import type { Http2Deps } from "#agent/protocol/http2/thread-state.ts";

export interface ClientPoolConfig extends ClientOptions {
  /**
   * Virtual connections per connection before another is dialled. At `connectionsMax` they are
   * spread evenly instead, up to the server's limit.
   */
  readonly vconnsPerConnection: number;
  readonly connectionsMax: number;
  /** Idle timeout of a connection without virtual connections. */
  readonly idleMs: number;
}

export class ClientPool {
  readonly #config: ClientPoolConfig;
  readonly #deps: Http2Deps;
  readonly #dialled = new Map<string, ClientConnection[]>();

  constructor(config: ClientPoolConfig, deps: Http2Deps) {
    this.#config = config;
    this.#deps = deps;
  }

  /**
   * Returns the least loaded connection for a key. `dial` opens the stream for a new one, and
   * `settings` apply to that key's connections.
   */
  connectionFor(
    key: string,
    dial: (connection: ClientConnection) => Stream,
    settings: Http2Options = {},
  ): ClientConnection {
    for (const old of this.#dialled.get(key)?.filter(endsSoon) ?? []) {
      old.retire();
      this.#deps.soon(() => endIfEmpty(old));
    }
    let dialled = this.#dialled.get(key);
    if (dialled === undefined) {
      dialled = [];
      this.#dialled.set(key, dialled);
    }
    let least: ClientConnection | undefined;
    for (const one of dialled) {
      if (least === undefined || one.vconnCount < least.vconnCount) least = one;
    }
    assert(least?.isRetiring !== true, "a retiring connection has left its pool");
    const { vconnsPerConnection, connectionsMax } = this.#config;
    const vconns = least?.vconnCount ?? 0;
    const isFull = settings.streamsMax !== undefined && vconns >= settings.streamsMax;
    const isBusy = vconns >= vconnsPerConnection && dialled.length < connectionsMax;
    if (least !== undefined && !isFull && !isBusy && !least.isAtStreamLimit) return least;
    const connection = this.#dial(key, dial, dialled, settings);
    if (least !== undefined) connection.inheritStreamLimit(least);
    return connection;
  }

  /**
   * Makes the matching keys use new connections. The old ones close with their last virtual
   * connection.
   */
  renew(isOld: (key: string) => boolean): void {
    for (const [key, dialled] of this.#dialled) {
      if (!isOld(key)) continue;
      this.#dialled.delete(key);
      for (const connection of dialled) this.#deps.soon(() => endIfEmpty(connection));
    }
  }

  #dial(
    key: string,
    dial: (connection: ClientConnection) => Stream,
    dialled: ClientConnection[],
    { pingEveryMs, pongWithinMs = 0, awaitsSettings }: Http2Options,
  ): ClientConnection {
    const leave = (connection: ClientConnection): void => {
      const at = dialled.indexOf(connection);
      if (at >= 0) dialled.splice(at, 1);
      if (dialled.length === 0 && this.#dialled.get(key) === dialled) this.#dialled.delete(key);
    };
    const events: ClientEvents = {
      onRetired: leave,
      // The owners pool the virtual connections. The connection closes a while after the last one
      // is gone.
      onEmpty: (connection) => {
        const isOver = connection.isConnecting || !dialled.includes(connection);
        if (isOver) this.#deps.soon(() => endIfEmpty(connection));
        else this.#deps.timers.after(this.#config.idleMs, () => endIfEmpty(connection));
      },
      onOver: leave,
    };
    const pings = pingEveryMs === undefined ? undefined : { everyMs: pingEveryMs, pongWithinMs };
    const connection = new ClientConnection(this.#deps, events, {
      ...this.#config,
      pings,
      awaitsSettings,
    });
    dialled.push(connection);
    connection.connecting(dial(connection));
    return connection;
  }
}

const endsSoon = ({ peerExpiry, parent }: ClientConnection): boolean =>
  peerExpiry?.isExpiring === true || (parent !== undefined && isUnfitForReuse(parent));

function endIfEmpty(connection: ClientConnection): void {
  if (connection.vconnCount > 0) return;
  if (connection.isConnecting) connection.cut();
  else connection.end();
}
