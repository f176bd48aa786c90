// Stores the OpenID provider's settings, role bindings and user sessions as sealed secrets. So all
// servers share them, and readers of Consul cannot see them.

import type { Binding, ProviderRequest } from "#agent/api/operator/oidc.ts";
import { mayRead, type Role } from "#agent/api/operator/roles.ts";
import type { Clock } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { hashOfSecret, makeSecret } from "#registry/ca/secrets.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import type { AccessChange, SealedSecret, Store } from "#registry/store/store.ts";
import { boundRoles, type OidcUser } from "./oidc-user.ts";

export const LOGIN_PREFIX = "login/";
export const PROVIDER = `${LOGIN_PREFIX}provider`;
const SESSION = `${LOGIN_PREFIX}session/`;
export const USER_SESSIONS_MAX = 2_000;
/** A further login ends the user's oldest session. */
export const SESSIONS_PER_USER_MAX = 10;

export const isLoginSecret = ({ name }: SealedSecret): boolean => name.startsWith(LOGIN_PREFIX);

export interface Provider extends ProviderRequest {
  readonly bindings: readonly Binding[];
}

export interface Session extends OidcUser {
  /** A dashboard session. It is read-only, and the operator API rejects it. */
  readonly isPage: boolean;
  /** Set for a pipeline. A change of its binding ends the session. */
  readonly pipelineRoles?: readonly Role[];
  readonly createdAtMs: number;
  readonly expiresAtMs: number;
}
export type LiveSession = Session & { readonly roles: readonly Role[] };
export type SessionRefusal = "unknown" | "session_over" | "unbound";

export const isUserSession = ({ pipelineRoles }: Session): boolean => pipelineRoles === undefined;
export const sessionRoles = (session: Session, bindings: readonly Binding[]): readonly Role[] =>
  session.pipelineRoles ?? boundRoles(session, bindings);

export interface SessionStoreDeps extends Pick<Store, "changeAccess"> {
  readonly store: Pick<Store, "secret">;
  readonly cipher: SecretCipher;
  readonly clock: Clock;
}

export class SessionStore {
  readonly #deps: SessionStoreDeps;

  constructor(deps: SessionStoreDeps) {
    this.#deps = deps;
  }

  /** Undefined: login by OpenID Connect is not set up. */
  async provider(): Promise<Provider | undefined> {
    return this.#open(await this.#deps.store.secret(PROVIDER));
  }

  providerIn(secrets: readonly SealedSecret[]): Provider | undefined {
    return this.#open(secrets.find(({ name }) => name === PROVIDER));
  }

  sealProvider(provider: Provider): SealedSecret {
    return this.#seal(PROVIDER, provider);
  }

  sealSession(token: string, session: Session): SealedSecret {
    return this.#seal(sessionKeyOf(token), session);
  }

  /**
   * All sessions, including expired ones, oldest first. `key` is the name of the session's secret
   * in the store.
   */
  sessionsIn(secrets: readonly SealedSecret[]): (Session & { readonly key: string })[] {
    return secrets
      .filter(({ name }) => name.startsWith(SESSION))
      .flatMap((secret) => {
        const session = this.#open<Session>(secret);
        return session === undefined ? [] : { ...session, key: secret.name };
      })
      .sort((a, b) => a.createdAtMs - b.createdAtMs);
  }

  /**
   * Looks up a session and its roles. Called on every request, so a changed binding or an ended
   * session takes effect at once.
   */
  async find(token: string, isPage: boolean): Promise<Result<LiveSession, SessionRefusal>> {
    const session = this.#open<Session>(await this.#deps.store.secret(sessionKeyOf(token)));
    if (session?.isPage !== isPage) return err("unknown");
    if (this.#deps.clock.wallMs() >= session.expiresAtMs) return err("session_over");
    const roles = sessionRoles(session, (await this.provider())?.bindings ?? []);
    return roles.length === 0 ? err("unbound") : ok({ ...session, roles });
  }

  /** The current roles of the session whose token has this hash. Empty once it is removed. */
  rolesOf(sha256: string, secrets: readonly SealedSecret[]): readonly Role[] {
    const session = this.#open<Session>(secrets.find(({ name }) => name === SESSION + sha256));
    return session ? sessionRoles(session, this.providerIn(secrets)?.bindings ?? []) : [];
  }

  /**
   * Stores a session and its audit record. `authenticatedBy` is the provider that authenticated the
   * user; `from` is the client's address.
   */
  async create(
    user: OidcUser,
    authenticatedBy: Provider,
    { isPage, from }: { readonly isPage: boolean; readonly from: string },
  ): Promise<Result<LiveSession & { token: string }, "changed" | "unbound" | "too_many">> {
    const token = makeSecret();
    const atMs = this.#deps.clock.wallMs();
    const expiresAtMs = atMs + authenticatedBy.sessionSeconds * 1000;
    const session: Session = { ...user, isPage, createdAtMs: atMs, expiresAtMs };
    let roles: readonly Role[] = [];
    const stored = await this.#deps.changeAccess<"changed" | "unbound" | "too_many">((access) => {
      const provider = this.providerIn(access.secrets);
      if (provider === undefined || !haveSameSubjects(provider, authenticatedBy))
        return err("changed");
      roles = boundRoles(user, provider.bindings);
      if (roles.length === 0 || (isPage && !mayRead(roles))) return err("unbound");
      const all = this.sessionsIn(access.secrets).filter(isUserSession);
      const own = all.filter((one) => one.subjects[0] === user.subjects[0]);
      const surplus = own.slice(0, 1 - SESSIONS_PER_USER_MAX);
      const ended = all.filter((one) => one.expiresAtMs <= atMs || surplus.includes(one));
      if (all.length - ended.length >= USER_SESSIONS_MAX) return err("too_many");
      const action = `${AUDIT_PREFIX.logIn}to the ${isPage ? "page" : "CLI"} from ${from} as ${user.subjects[0]} of ${provider.issuer} (${roles.join(", ")})`;
      return ok<AccessChange>({
        putSecrets: [this.sealSession(token, session)],
        removeSecrets: ended.map(({ key }) => key),
        user: user.name,
        actions: [action],
        atMs,
      });
    });
    return stored.ok ? ok({ ...session, roles, token }) : stored;
  }

  /** Logs a session out. False: the token belongs to no user session. */
  async end(token: string): Promise<boolean> {
    const session = this.#open<Session>(await this.#deps.store.secret(sessionKeyOf(token)));
    if (session === undefined) return false;
    const change = {
      removeSecrets: [sessionKeyOf(token)],
      user: session.name,
      actions: [AUDIT_PREFIX.logOut],
    };
    await this.#deps.changeAccess(() => ok({ ...change, atMs: this.#deps.clock.wallMs() }));
    return true;
  }

  #seal(name: string, value: Provider | Session): SealedSecret {
    return { name, sealed: this.#deps.cipher.seal(name, JSON.stringify(value)) };
  }

  /** The seal proves that a server of this mesh wrote the value under this name. */
  #open<T extends Provider | Session>(secret: SealedSecret | undefined): T | undefined {
    const text = secret && this.#deps.cipher.open(secret.name, secret.sealed);
    return text === undefined ? undefined : (JSON.parse(text) as T);
  }
}

const sessionKeyOf = (token: string): string => SESSION + hashOfSecret(token);

/**
 * True if subjects mean the same under both settings. Entra ID issues a different `sub` for each
 * client.
 */
export const haveSameSubjects = (a: ProviderRequest, b: ProviderRequest): boolean =>
  a.issuer === b.issuer && a.clientId === b.clientId && a.groupsClaim === b.groupsClaim;
