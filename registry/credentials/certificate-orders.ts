// Orders and renews certificates by ACME: on an operator's request, after two thirds of their
// lifetime, and when their hosts change.
//
//   due --claim--> ordering --gateways serve the challenges--> validated --> stored, sent to hosts
//    ^                |
//    +--- backoff ----+ failed
//
// Servers that share a store order each certificate only once, because a server must claim the
// order first.

import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import type { CertificateView } from "#agent/api/session/credentials.ts";
import { BACKDATE_MS, type Random, sleep } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { checkCredential } from "#registry/ca/check-credential.ts";
import {
  challengeOf,
  credentialsByHost,
  orderOf,
  secretOf,
} from "#registry/model/gateway-secrets.ts";
import type { AccessChange, MeshState, Store } from "#registry/store/store.ts";
import {
  AcmeFailure,
  type Challenge,
  makeAccountKey,
  type orderCertificate,
} from "./acme-order.ts";
import { hostsDue, type Order, renewalMs } from "./renewal.ts";
import {
  type Account,
  accountOf,
  type SecretCodec,
  type StoredCredential,
} from "./stored-secrets.ts";

/** Interval at which to check for due orders, unless a renewal is due sooner. */
const CHECK_MS = 30_000;
/** Let's Encrypt allows an account five failures per hour for each host. */
const BACKOFF_MS = [60_000, 300_000, 1_500_000, 7_200_000, 21_600_000] as const;
/** The longest backoff, as a share of the lifetime. A certificate of one day needs many attempts too. */
const BACKOFF_SHARE_MAX = 1 / 48;
const CLAIM_MS = 600_000;
/** Maximum wait for gateway hosts to acknowledge the challenges. */
const PROPAGATION_MAX_MS = 15_000;
const PROPAGATION_POLL_MS = 50;
/** The audit author. No operator can have this name. */
const AUTHOR = "server/acme";
const REASON_CHARS_MAX = 512;

export interface OrdersDeps extends RuntimeDeps {
  readonly store: Pick<Store, "state" | "access" | "changeAccess" | "position">;
  /** Like store.changeAccess(), but also publishes the change to agents. */
  readonly changeAccess: Store["changeAccess"];
  readonly secretCodec: SecretCodec;
  /** The hosts of all servers. */
  hosts(): Promise<readonly Pick<HostStatus, "name" | "ackedVersion">[]>;
  readonly order: typeof orderCertificate;
  readonly random: Random;
}

export class CertificateOrders {
  readonly #deps: OrdersDeps;
  readonly #task: PeriodicTask;
  /** The earliest renewal that was not yet due in the last run, on the wall clock. */
  #nextRenewalMs = Infinity;

  constructor(deps: OrdersDeps) {
    this.#deps = deps;
    const everyMs = () =>
      Math.max(0, Math.min(CHECK_MS, this.#nextRenewalMs - deps.clock.wallMs()));
    this.#task = new PeriodicTask(
      { everyMs, warning: { message: "failed to check ACME orders" } },
      deps,
      () => this.#reconcileOnce(),
    );
  }

  /**
   * Processes due orders now, and then periodically. Resolves once each due order has been
   * attempted.
   */
  reconcile(): Promise<void> {
    return this.#task.request();
  }

  stop(): void {
    this.#task.stop();
  }

  async #reconcileOnce(): Promise<void> {
    this.#nextRenewalMs = Infinity;
    const state = await this.#deps.store.state();
    for (const { name: secret } of state.secrets) {
      const name = /^order\/(.+)$/.exec(secret)?.[1];
      const due = name === undefined ? undefined : this.#dueOf(name, state);
      if (name !== undefined && due !== undefined && !this.#task.isStopped)
        await this.#get(name, due);
    }
  }

  /** The hosts to order a certificate for. Undefined: no order is due. */
  #dueOf(name: string, state: MeshState): readonly string[] | undefined {
    const { secretCodec, clock } = this.#deps;
    const nowMs = clock.wallMs();
    const order = secretCodec.read<Order>(state.secrets, orderOf(name));
    if (order === undefined) return undefined;
    if (isClaimed(order, nowMs) || isBackingOff(order, nowMs)) return undefined;
    const { certificate } = secretCodec.read<StoredCredential>(state.secrets, secretOf(name)) ?? {};
    if (certificate !== undefined) this.#wakeForRenewal(certificate, nowMs);
    return hostsDue(name, order, certificate, state, nowMs);
  }

  #wakeForRenewal(certificate: CertificateView, nowMs: number): void {
    const atMs = Math.ceil(renewalMs(certificate));
    if (atMs > nowMs) this.#nextRenewalMs = Math.min(this.#nextRenewalMs, atMs);
  }

  async #get(name: string, hosts: readonly string[]): Promise<void> {
    const { secretCodec, clock, log, order: orderNow } = this.#deps;
    const order = await this.#claim(name);
    if (order === undefined) return; // another server has claimed it, or it was deleted
    try {
      const account = await this.#accountFor(order);
      const got = await orderNow(
        hosts,
        order.server,
        { ...account, email: order.email },
        {
          publish: (challenges) => this.#publish(name, hosts, challenges),
        },
      );
      const checked = checkCredential(got, clock.wallMs());
      if (!checked.ok)
        throw new AcmeFailure(`the ACME server issued an unusable certificate: ${checked.error}`);
      const { pair = "", certificate } = checked.value;
      const flaw = certificate && flawOf(certificate, hosts, clock.wallMs());
      if (flaw !== undefined) throw new AcmeFailure(flaw);
      const authorities = order.authorities === undefined ? {} : { authorities: order.authorities };
      const stored: StoredCredential = {
        pair,
        certificate,
        ...authorities,
        atMs: clock.wallMs(),
        user: AUTHOR,
      };
      const { claimedUntilMs: _, failed: __, isFirst: ___, ...rest } = order;
      await this.#end(name, this.#deps.changeAccess, {
        putSecrets: [
          secretCodec.seal(secretOf(name), stored),
          secretCodec.seal(orderOf(name), rest),
        ],
        actions: [`get certificate for secret ${name} by ACME`],
      });
      if (certificate !== undefined) this.#wakeForRenewal(certificate, clock.wallMs());
      log.info("obtained a certificate by ACME", { name, hosts });
    } catch (cause) {
      await this.#fail(name, order, cause);
    }
  }

  async #claim(name: string): Promise<Order | undefined> {
    const { secretCodec, clock, store } = this.#deps;
    const nowMs = clock.wallMs();
    let claimed: Order | undefined;
    await store.changeAccess(({ secrets }) => {
      claimed = undefined;
      const order = secretCodec.read<Order>(secrets, orderOf(name));
      if (order === undefined || isClaimed(order, nowMs)) return err("taken");
      claimed = order;
      const claim = secretCodec.seal(orderOf(name), { ...order, claimedUntilMs: nowMs + CLAIM_MS });
      return ok(changeOf({ putSecrets: [claim] }, nowMs));
    });
    return claimed;
  }

  /**
   * Stores a new account key before using it, because an account whose key is lost cannot be
   * deactivated.
   */
  async #accountFor({ server }: Order): Promise<Account> {
    const { secretCodec, clock, store } = this.#deps;
    const secret = accountOf(server);
    const known = secretCodec.read<Account>((await store.access()).secrets, secret);
    if (known !== undefined) return known;
    const made: Account = { keyPem: await makeAccountKey() };
    await store.changeAccess(() =>
      ok(changeOf({ putSecrets: [secretCodec.seal(secret, made)] }, clock.wallMs())),
    );
    return made;
  }

  async #publish(
    name: string,
    hosts: readonly string[],
    challenges: readonly Challenge[],
  ): Promise<void> {
    const { secretCodec, changeAccess, clock, store, timers } = this.#deps;
    if (challenges.length === 0) return;
    const putSecrets = challenges.map(({ token, keyAuthorization }) =>
      secretCodec.seal(challengeOf(name, token), keyAuthorization),
    );
    const actions = [`order certificate for secret ${name}: ${hosts.join(", ")}`];
    await changeAccess(() => ok(changeOf({ putSecrets, actions }, clock.wallMs())));
    const { version } = await store.position();
    const needed = [...credentialsByHost(await store.state())].filter(([, names]) =>
      names.has(name),
    );
    const untilMs = clock.nowMs() + PROPAGATION_MAX_MS;
    const isReady = async (): Promise<boolean> => {
      const acked = new Map((await this.#deps.hosts()).map((one) => [one.name, one.ackedVersion]));
      return needed.every(([host]) => (acked.get(host) ?? 0) >= version);
    };
    while (!(await isReady()) && clock.nowMs() < untilMs) await sleep(timers, PROPAGATION_POLL_MS);
  }

  /**
   * Commits the order's outcome and removes its challenges, unless the order was deleted meanwhile.
   */
  #end(
    name: string,
    change: OrdersDeps["changeAccess"],
    parts: Partial<AccessChange>,
  ): Promise<unknown> {
    return change(({ secrets }) => {
      if (!secrets.some((one) => one.name === orderOf(name))) return err("deleted");
      const removeSecrets = secrets
        .map((one) => one.name)
        .filter((one) => one.startsWith(challengeOf(name, "")));
      return ok(changeOf({ removeSecrets, ...parts }, this.#deps.clock.wallMs()));
    });
  }

  async #fail(name: string, order: Order, cause: unknown): Promise<void> {
    const { secretCodec, clock, log, random, store } = this.#deps;
    const tries = (order.failed?.tries ?? 0) + 1;
    const { secrets } = await store.access();
    const { certificate } = secretCodec.read<StoredCredential>(secrets, secretOf(name)) ?? {};
    const lifetimeMs = certificate ? certificate.notAfterMs - certificate.notBeforeMs : Infinity;
    const backoffMs = Math.min(
      BACKOFF_MS[Math.min(tries, BACKOFF_MS.length) - 1] ?? CHECK_MS,
      Math.max(BACKOFF_MS[0], lifetimeMs * BACKOFF_SHARE_MAX),
    );
    const retryAfterMs = cause instanceof AcmeFailure ? (cause.retryAfterMs ?? 0) : 0;
    const waitMs = Math.max(retryAfterMs, backoffMs * (1 + random.unit() / 10));
    const text = messageOf(cause);
    const reason = text.replace(/\p{C}+/gu, " ").slice(0, REASON_CHARS_MAX);
    const nextMs = Math.round(clock.wallMs() + waitMs);
    log.warn("failed to obtain a certificate by ACME; will retry", {
      name,
      reason,
      tries,
      next: new Date(nextMs).toISOString(),
    });
    const { claimedUntilMs: _, ...rest } = order;
    const failed = { tries, atMs: clock.wallMs(), nextMs, reason };
    await this.#end(name, (compute) => store.changeAccess(compute), {
      putSecrets: [secretCodec.seal(orderOf(name), { ...rest, failed })],
    });
  }
}

/**
 * Validates an issued certificate. One that is due for renewal at once would be reordered forever.
 */
function flawOf(got: CertificateView, hosts: readonly string[], nowMs: number): string | undefined {
  const missing = hosts.filter((host) => !got.names.includes(host));
  if (missing.length > 0) return `the issued certificate does not cover ${missing.join(", ")}`;
  if (renewalMs(got) > nowMs) return undefined;
  return `the issued certificate expires on ${new Date(got.notAfterMs).toISOString()}, which is too soon to renew it in time`;
}

const changeOf = (parts: Partial<AccessChange>, atMs: number): AccessChange => ({
  actions: [],
  user: AUTHOR,
  atMs,
  ...parts,
});

/** A claim from further in the future than servers' clocks differ came from a wrong clock. */
const isClaimed = ({ claimedUntilMs = 0 }: Order, nowMs: number): boolean =>
  nowMs < claimedUntilMs && claimedUntilMs <= nowMs + CLAIM_MS + BACKDATE_MS;

/** See isClaimed(). */
const isBackingOff = ({ failed }: Order, nowMs: number): boolean =>
  failed !== undefined && nowMs < failed.nextMs && failed.atMs <= nowMs + BACKDATE_MS;
