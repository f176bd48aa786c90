// Sends requests to Consul's HTTP API, for the config server and for `meshctl resource import consul`.
import type { Agent } from "node:http";
import { isIP } from "node:net";
import { checkServerIdentity, type PeerCertificate } from "node:tls";
import {
  type ClientTls,
  createPool,
  type HttpLimits,
  type HttpPeer,
  type HttpRequest,
  type HttpResponse,
  httpRequest,
  targetOf,
} from "#agent/io/http-client.ts";
import { Throttle } from "#agent/io/throttle.ts";
import { CONSUL_OPTIONS, type ConsulAccess, type SettingNames, socketPathOf } from "./access.ts";
import type { ConsulTls } from "./credentials.ts";
import { type Attempt, connectionFailure } from "./failure.ts";

/** Consul accepts 200 connections from one address, and a server has three clients. */
const SOCKETS_MAX = 64;
/** Short, because a session must be renewed within its TTL. */
const PAUSE_MS_MAX = 1_000;

export interface ConsulConfig extends Pick<ConsulAccess, "url" | "login" | "serverName"> {
  /** Default: the server's options. */
  readonly names?: SettingNames | undefined;
  /** Called for each request. Another `tls` object replaces the connections. May throw ConsulFailure. */
  credentials?(): { readonly token?: string | undefined; readonly tls?: ConsulTls };
}

export interface ConsulResponse extends Omit<HttpResponse, "body"> {
  readonly text: string;
  readonly attempt: Attempt;
}

/** The connections that use one set of TLS files. */
interface Pool {
  readonly tls: ConsulTls | undefined;
  readonly peer: HttpPeer;
  readonly agent: Agent;
  requests: number;
}

export class ConsulHttp {
  readonly #config: ConsulConfig;
  readonly #throttle = new Throttle(PAUSE_MS_MAX);
  /** The current pool is last. The others close after their last request. */
  #pools: readonly Pool[] = [];

  constructor(config: ConsulConfig) {
    this.#config = config;
  }

  /** Resolves for every status. Rejects with ConsulFailure if no complete response arrives. */
  async send(
    request: Pick<HttpRequest, "method" | "path" | "body" | "signal">,
    limits: HttpLimits,
  ): Promise<ConsulResponse> {
    const { url, login, names = CONSUL_OPTIONS } = this.#config;
    const { token, tls } = this.#config.credentials?.() ?? {};
    const attempt = { url, names, token, cert: tls?.cert };
    const headers = {
      ...(token && { "x-consul-token": token }),
      ...(login && { authorization: basicAuthorization(login) }),
    };
    const pool = this.#poolFor(tls);
    pool.requests++;
    try {
      const sent = { ...request, headers, peer: pool.peer, keepAlive: pool.agent };
      const { body, ...head } = await this.#throttle.send(
        () => httpRequest(sent, limits),
        sent.signal,
      );
      return { ...head, text: body.toString("utf8"), attempt };
    } catch (cause) {
      throw connectionFailure(cause, attempt);
    } finally {
      pool.requests--;
      this.#closeReplacedPools();
    }
  }

  close(): void {
    for (const { agent } of this.#pools) agent.destroy();
  }

  #poolFor(tls: ConsulTls | undefined): Pool {
    const current = this.#pools.at(-1);
    if (current !== undefined && current.tls === tls) return current;
    const peer = peerOf(this.#config, tls);
    // A resumed TLS session would skip the check of Consul's name.
    const options = { keepAlive: true, maxSockets: SOCKETS_MAX, maxCachedSessions: 0 };
    const pool = { tls, peer, agent: createPool(peer, options), requests: 0 };
    this.#pools = [...this.#pools, pool];
    return pool;
  }

  #closeReplacedPools(): void {
    const unused = this.#pools.slice(0, -1).filter(({ requests }) => requests === 0);
    for (const { agent } of unused) agent.destroy();
    this.#pools = this.#pools.filter((pool) => !unused.includes(pool));
  }
}

function peerOf({ url, serverName }: ConsulConfig, tls: ConsulTls | undefined): HttpPeer {
  const socketPath = socketPathOf(url);
  if (socketPath !== undefined) return { socketPath };
  return targetOf(new URL(url), { ...tls, ...(serverName && verifiedAs(serverName)) }).peer;
}

/** An IP address is not a valid SNI (RFC 6066, section 3). */
const verifiedAs = (name: string): ClientTls =>
  isIP(name) === 0
    ? { servername: name }
    : { checkServerIdentity: (_, peer) => checkServerIdentity(name, peer as PeerCertificate) };

const basicAuthorization = (login: string): string =>
  `Basic ${Buffer.from(login.includes(":") ? login : `${login}:`).toString("base64")}`;
