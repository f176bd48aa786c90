// API routes that list, add and expire silences. The store holds them, so all servers apply the same ones.

import { type Context, Hono } from "hono";
import * as z from "zod";
import {
  SILENCE_SECONDS_MAX,
  type Silence,
  type SilencesResponse,
} from "#agent/api/operator/mesh-problem.ts";
import { isAdmin, writableNamespaces, writerOf } from "#agent/api/operator/roles.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { type ErrorResponse, refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody, queryParams } from "#registry/http/validation.ts";
import { TABLES } from "#registry/store/store.ts";
import { activeSilences } from "./silences.ts";

/** For each namespace, and for all other places together. */
export const SILENCES_MAX = 50;

/** These texts reach the audit log and terminals. */
const line = (charsMax: number) =>
  z
    .string()
    .min(1)
    .max(charsMax)
    // JSON Schema's `pattern` has no Unicode properties.
    .refine((line) => !/[\p{Cc}\p{Cf}]/u.test(line), "must be one line without control characters");
const place = line(600).describe("The `place` of a problem, exactly.");
const code = z.string().regex(/^[a-z][a-z0-9_]{0,63}$/, "must be the `code` of a problem");
const silenceRequest = z.strictObject({
  place,
  code: code.optional(),
  comment: line(200),
  durationSeconds: z.int().min(1).max(SILENCE_SECONDS_MAX),
});

/** Only a service or workload has a place of the form `NAMESPACE/NAME`. */
const namespaceOf = (text: string): string | undefined => /^([a-z0-9-]+)\/\S+$/.exec(text)?.[1];

const titleOf = (silence: Pick<Silence, "place" | "code">): string =>
  `${silence.code ?? "all problems"} at ${silence.place}`;

export function silenceRoutes(deps: ServerCore) {
  const { store, clock } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/silences", async (c) =>
      reply<SilencesResponse>(c, { silences: activeSilences(await store.state(), clock.wallMs()) }),
    )
    .post("/v1/silences", jsonBody(silenceRequest), async (c) => {
      const { durationSeconds, ...given } = c.req.valid("json");
      const endsAtMs = clock.wallMs() + durationSeconds * 1_000;
      const silence: Silence = { ...given, createdBy: c.get("operator"), endsAtMs };
      const refusal = await changeSilences(c, deps, given.place, (active) => {
        const others = active.filter(
          (one) =>
            namespaceOf(one.place) === namespaceOf(silence.place) &&
            TABLES.silences(one) !== TABLES.silences(silence),
        );
        if (others.length >= SILENCES_MAX)
          return refuse(c, 409, "too_many_silences", `there are ${SILENCES_MAX} such silences`, {
            hint: "end one with `meshctl status silence expire PLACE`",
          });
        const until = new Date(endsAtMs).toISOString();
        const action = `silence ${titleOf(silence)} until ${until}: ${silence.comment}`;
        return { put: [silence], remove: [], actions: [action] };
      });
      return refusal ?? reply<SilencesResponse>(c, { silences: [silence] });
    })
    .delete("/v1/silences", queryParams(z.object({ place })), async (c) => {
      const given = c.req.valid("query");
      let silences: Silence[] = [];
      const refusal = await changeSilences(c, deps, given.place, (active) => {
        silences = active.filter((one) => one.place === given.place);
        if (silences.length === 0)
          return refuse(c, 404, "not_found", `there is no silence at ${given.place}`, {
            hint: "`meshctl status silence list` shows them",
          });
        const actions = silences.map((one) => `expire the silence of ${titleOf(one)}`);
        return { put: [], remove: silences, actions };
      });
      return refusal ?? reply<SilencesResponse>(c, { silences });
    });
}

interface SilenceChange {
  readonly put: readonly Silence[];
  readonly remove: readonly Silence[];
  readonly actions: readonly string[];
}

/** Checks the role, and also removes the silences that have ended. Undefined: the change is stored. */
async function changeSilences(
  c: Context<OperatorEnv>,
  { mesh, clock }: ServerCore,
  changedPlace: string,
  compute: (active: readonly Silence[]) => SilenceChange | ErrorResponse,
): Promise<ErrorResponse | undefined> {
  const isByWriter = !isAdmin(c.get("roles"));
  const namespace = namespaceOf(changedPlace);
  if (isByWriter && !writableNamespaces(c.get("roles")).some((one) => one === namespace)) {
    const roles = namespace === undefined ? "admin" : `${writerOf(namespace)} or admin`;
    return refuse(c, 403, "forbidden", `a silence at ${changedPlace} needs the role ${roles}`);
  }
  await mesh.catchUp();
  let refusal: ErrorResponse | undefined;
  const author = { user: c.get("operator"), isDryRun: false, isByWriter };
  const stored = await mesh.change(author, (state) => {
    const nowMs = clock.wallMs();
    const computed = compute(activeSilences(state, nowMs));
    const unchanged = { put: [], remove: [], putHosts: [], actions: [] };
    refusal = "actions" in computed ? undefined : computed;
    if (!("actions" in computed)) return unchanged;
    const ended = (state.silences ?? []).filter(({ endsAtMs }) => endsAtMs <= nowMs);
    return {
      ...unchanged,
      actions: computed.actions,
      putSilences: computed.put,
      removeSilences: [...ended, ...computed.remove].map(TABLES.silences),
    };
  });
  if (stored.ok) return refusal;
  return refuse(c, 409, stored.error.code, "the silence was not changed", { hint: "try again" });
}
