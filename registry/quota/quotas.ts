// Runs the quota server while the mesh has a RateLimit with `scope: MESH`. Without one, its code is
// not loaded, no timer runs, and the store is not used.

import * as z from "zod";
import { type QuotasResponse, quotasResponse } from "#agent/api/operator/quotas.ts";
import { isRole, type Role } from "#agent/api/operator/roles.ts";
import { meshLimitCount } from "#agent/api/resource.ts";
import { stackOf } from "#agent/base/errors.ts";
import { ofKind } from "#registry/model/document-index.ts";
import type { Publication } from "#registry/model/units.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
import type { LeadershipDeps } from "./leadership.ts";
import { type DescribedLimit, meshLimitsOf } from "./mesh-limits.ts";
import type { QuotaServer } from "./quota-server.ts";
import { type UsageQuery, usageOf } from "./usage.ts";

const filter = z.string().max(400).optional();
export const usageQuery = z.strictObject({
  limit: filter,
  consumer: filter,
  roles: z.array(z.custom<Role>((role) => typeof role === "string" && isRole(role))),
});

interface QuotasDeps extends LeadershipDeps {
  readonly others: Pick<OtherServers, "query">;
}

export class Quotas {
  readonly #deps: QuotasDeps;
  #limits: ReadonlyMap<string, DescribedLimit> = new Map();
  /** Each start and stop waits for the one before. */
  #server: Promise<QuotaServer | undefined> = Promise.resolve(undefined);
  #isRunning = false;
  #isClosed = false;

  constructor(deps: QuotasDeps) {
    this.#deps = deps;
  }

  /** Undefined if the mesh has no mesh-wide limit. */
  get server(): Promise<QuotaServer | undefined> {
    return this.#server;
  }

  /** Call with each config version. It builds the version's index only if a limit needs it. */
  update(publication: Publication): void {
    const hasLimits = ofKind(publication.inEffect.resources, "RateLimit").some(
      (one) => meshLimitCount(one) > 0,
    );
    this.#limits = hasLimits ? meshLimitsOf(publication.facts) : new Map();
    this.#setRunning(this.#limits.size > 0 && !this.#isClosed);
  }

  /** Queries the leader. Undefined: no server leads, or it cannot be reached. */
  async usage(query: UsageQuery): Promise<QuotasResponse | undefined> {
    if (this.#limits.size === 0) return { rows: [], notes: [] };
    const own = await this.usageHere(query);
    if (own !== undefined) return own;
    const { shares } = await this.#deps.others.query({
      topic: "quotas",
      body: query,
      schema: quotasResponse.optional(),
      freshMs: 500,
    });
    return shares.find(({ share }) => share !== undefined)?.share;
  }

  async usageHere(query: UsageQuery): Promise<QuotasResponse | undefined> {
    const ledger = (await this.#server)?.ledger;
    return ledger && usageOf(ledger, this.#limits, query, this.#deps.clock.nowMs());
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#setRunning(false);
    await this.#server;
  }

  #setRunning(isRunning: boolean): void {
    if (isRunning === this.#isRunning) return;
    this.#isRunning = isRunning;
    this.#server = this.#server
      .then(async (before) => {
        await before?.stop();
        if (!isRunning) return undefined;
        const { QuotaServer } = await import("./quota-server.ts");
        return new QuotaServer({ ...this.#deps, limits: () => this.#limits });
      })
      .catch(
        (cause) =>
          void this.#deps.log.error("internal error in the quota server", {
            cause: stackOf(cause),
          }),
      );
  }
}
