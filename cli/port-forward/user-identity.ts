// The user's key and certificate. They exist only in this process, which renews them in time.
import { generateKeyPairSync } from "node:crypto";
import { Refusal, type ServerClient } from "#cli/client/server-client.ts";

/** A connection ends with its certificate, so a new connection gets a recent one. */
const RENEW_AFTER_MS = 3_600_000;
/** Timers do not count a laptop's sleep, so the wall clock is polled. */
const POLL_MS = 5_000;

export interface Credentials {
  /** `user:NAME` */
  readonly identity: string;
  /** PEM, like `key`. */
  readonly cert: string;
  readonly key: string;
  /** By this machine's clock. */
  readonly notAfterMs: number;
  readonly renewAtMs: number;
}

/** True for the server's reply to a token or session that has ended. */
export const isLoggedOut = (error: unknown): boolean =>
  error instanceof Refusal && error.code === "unauthorized";

export class UserIdentity implements Disposable {
  readonly #client: ServerClient;
  readonly #timer: ReturnType<typeof setInterval>;
  #current: Credentials | undefined;
  #pending: Promise<Credentials> | undefined;
  #hasFailed = false;

  /** `onFailure` receives the first of a series of failed renewals, and the end of the login. */
  constructor(client: ServerClient, onFailure: (error: unknown) => void) {
    this.#client = client;
    this.#timer = setInterval(() => {
      if (this.#current === undefined || Date.now() < this.#current.renewAtMs) return;
      this.#renew().catch((error: unknown) => {
        if (!this.#hasFailed || isLoggedOut(error)) onFailure(error);
        this.#hasFailed = true;
      });
    }, POLL_MS);
  }

  /** Resolves to the same object until a renewal. Needs the server only without a valid certificate. */
  async credentials(): Promise<Credentials> {
    const current = this.#current;
    return current !== undefined && Date.now() < current.notAfterMs ? current : this.#renew();
  }

  #renew(): Promise<Credentials> {
    this.#pending ??= this.#request().finally(() => {
      this.#pending = undefined;
    });
    return this.#pending;
  }

  async #request(): Promise<Credentials> {
    const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const { x = "", y = "" } = publicKey.export({ format: "jwk" });
    const { identity, certificatePem, lifetimeMs, isRenewable } = await this.#client.v1[
      "port-forward"
    ].certificates.$post({ json: { publicKey: { x, y } } });
    const nowMs = Date.now();
    this.#hasFailed = false;
    this.#current = {
      identity,
      cert: certificatePem,
      key: String(privateKey.export({ type: "pkcs8", format: "pem" })),
      notAfterMs: nowMs + lifetimeMs,
      renewAtMs: nowMs + (isRenewable ? Math.min(RENEW_AFTER_MS, lifetimeMs / 2) : lifetimeMs),
    };
    return this.#current;
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }
}
