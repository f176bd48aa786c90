// Opens tunnels to one port of a service. They share a session to one endpoint, so a new connection
// costs one round trip. A tunnel carries no byte before it is open, so it can always try elsewhere.
import type { Duplex } from "node:stream";
import type { ForwardedService } from "#agent/api/operator/port-forward.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import { USER_DENIED, USER_TUNNEL } from "#agent/contracts/mesh/user-tunnel.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { Refusal, type ServerClient } from "#cli/client/server-client.ts";
import { dialEndpoint, GatewayUnreachable, type Route, routeText } from "./dial-endpoint.ts";
import { TunnelConnection, TunnelRejected } from "./tunnel-connection.ts";
import { isLoggedOut, type UserIdentity } from "./user-identity.ts";

/** After a sleep or a change of network, a session is dead without a sign. */
const REUSE_TIMEOUT_MS = 2_000;
const OPEN_TIMEOUT_MS = 10_000;
const RESOLVE_TIMEOUT_MS = 1_500;
const ATTEMPTS_MAX = 32;
const FAILURES_LISTED_MAX = 4;

interface TunnelClientConfig {
  readonly service: string;
  readonly namespace: string;
  readonly port: number;
  readonly endpoint: string | undefined;
  readonly gateway: GatewayAddress | undefined;
}

interface TunnelClientDeps {
  readonly client: ServerClient;
  readonly identity: UserIdentity;
}

interface Session extends Route {
  readonly connection: TunnelConnection;
}

/** What one connection has tried in vain, as routeText() or an endpoint's server name, and why. */
type Failures = Map<string, string>;

export class TunnelClient implements Disposable {
  readonly #config: TunnelClientConfig;
  readonly #deps: TunnelClientDeps;
  readonly #sockets = new Set<Duplex>();
  #service: ForwardedService | undefined;
  #session: Session | undefined;
  #dialling: Promise<Session> | undefined;
  #checking: Promise<void> | undefined;
  #isClosed = false;

  constructor(config: TunnelClientConfig, deps: TunnelClientDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** See ForwardedService. */
  get isTls(): boolean {
    return this.#service?.isTls === true;
  }

  /** Rejects with a denial, or with the reasons why no endpoint can be reached. */
  connect(): Promise<Duplex> {
    return this.#open(USER_TUNNEL.connect);
  }

  /** Like connect(), but the app sees nothing. If one runs already, its caller gets the error. */
  check(): Promise<void> {
    if (this.#checking !== undefined || this.#isClosed) return Promise.resolve();
    this.#checking = this.#open(USER_TUNNEL.check)
      .then((tunnel) => void tunnel.resume().end())
      .finally(() => {
        this.#checking = undefined;
      });
    return this.#checking;
  }

  async #open(authority: string): Promise<Duplex> {
    const failures: Failures = new Map();
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
      const reused = await this.#reusableSession();
      const session = reused ?? (await this.#dialOnce(failures));
      const timeoutMs = reused === undefined ? OPEN_TIMEOUT_MS : REUSE_TIMEOUT_MS;
      const opened = await session.connection
        .openTunnel(authority, timeoutMs)
        .catch((error: Error) => error);
      if (!(opened instanceof Error)) return opened;
      const { endpoint, credentials } = session;
      const status = opened instanceof TunnelRejected ? opened.status : undefined;
      if (status === USER_DENIED)
        throw new CommandFailure(
          `${credentials.identity} may not connect to ${this.#name}: ${opened.message}`,
          "ask the service's owners to name you or your group in an AuthorizationPolicy",
        );
      this.#retire(session);
      if (reused === undefined || status !== undefined)
        failures.set(endpoint.serverName, `host ${endpoint.host}: ${opened.message}`);
    }
    throw this.#unreachable(failures);
  }

  async #reusableSession(): Promise<Session | undefined> {
    const credentials = await this.#deps.identity.credentials();
    const session = this.#session;
    if (
      session !== undefined &&
      (session.credentials !== credentials || !session.connection.mayOpen)
    )
      this.#retire(session);
    return this.#session;
  }

  get #name(): string {
    return `${this.#service?.service ?? this.#config.service}:${this.#config.port}`;
  }

  /** Its open tunnels continue. */
  #retire(session: Session): void {
    if (this.#session === session) this.#session = undefined;
    session.connection.retire();
  }

  /** Concurrent connections share one dial. */
  #dialOnce(failures: Failures): Promise<Session> {
    this.#dialling ??= this.#dial(failures).finally(() => {
      this.#dialling = undefined;
    });
    return this.#dialling;
  }

  async #dial(failures: Failures): Promise<Session> {
    const { endpoints, trustBundle } = await this.#resolve();
    const credentials = await this.#deps.identity.credentials();
    const given = this.#config.gateway && [this.#config.gateway];
    const routes = endpoints
      .filter(({ serverName }) => !failures.has(serverName))
      .flatMap((endpoint) =>
        (given ?? endpoint.gateways).map((gateway) => ({ endpoint, gateway })),
      );
    for (const { endpoint, gateway } of routes) {
      const via = routeText(gateway);
      if (failures.has(via) || this.#isClosed) continue;
      try {
        return await this.#connect({ gateway, endpoint, trustBundle, credentials });
      } catch (error) {
        const reason = `${via}: ${messageOf(error)}`;
        if (error instanceof GatewayUnreachable) failures.set(via, reason);
        else failures.set(endpoint.serverName, `host ${endpoint.host}, ${reason}`);
      }
    }
    throw this.#unreachable(failures);
  }

  async #connect(route: Route): Promise<Session> {
    const socket = await dialEndpoint(route);
    this.#sockets.add(socket.once("close", () => this.#sockets.delete(socket)));
    this.#session = { ...route, connection: new TunnelConnection(socket) };
    if (this.#isClosed) socket.destroy();
    return this.#session;
  }

  /** Uses the last endpoints while the server is slow or cannot be reached. */
  #resolve(): Promise<ForwardedService> {
    const last = this.#service;
    const fetched = this.#fetch();
    if (last === undefined) return fetched;
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => resolve(last), RESOLVE_TIMEOUT_MS);
      void fetched.then(resolve, reject).finally(() => clearTimeout(timer));
    });
  }

  async #fetch(): Promise<ForwardedService> {
    const { service, namespace, port, endpoint } = this.#config;
    const query = { service, namespace, port, ...(endpoint !== undefined && { endpoint }) };
    try {
      this.#service = await this.#deps.client.v1["port-forward"].endpoints.$get({ query });
    } catch (error) {
      const isFinal =
        isLoggedOut(error) || (error instanceof Refusal && /^no_(?!version)/.test(error.code));
      if (this.#service === undefined || isFinal) throw error;
    }
    return this.#service;
  }

  #unreachable(failures: Failures): CommandFailure {
    const reasons = [...failures.values()].slice(0, FAILURES_LISTED_MAX).join("; ");
    const isGatewayAtFault = [...failures.values()].some((reason) => reason.includes("gateway "));
    const otherwise =
      this.#config.endpoint === undefined
        ? "try again, or ask the service's owners to check its endpoints"
        : "omit --endpoint. An unready endpoint is reachable only through a service without its own probe or closeConnectionsWhenUnready";
    return new CommandFailure(
      `cannot reach ${this.#name}: ${reasons}`,
      isGatewayAtFault
        ? "check your network and HTTPS_PROXY, or name the gateway's public address with --gateway"
        : otherwise,
    );
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const socket of this.#sockets) socket.destroy();
  }
}
