// Sends Wasm modules to agents, in parts. A host receives only the modules of its own resources.

import { Hono } from "hono";
import * as z from "zod";
import {
  MODULE_PART_BYTES,
  MODULE_PATH,
  type ModulePart,
  SHA256,
} from "#agent/api/extensions/module-source.ts";
import { pinnedModules } from "#agent/api/extensions/plugin-resources.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { onlyHosts } from "#registry/http/only-hosts.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { STORED_BYTES_MAX } from "./module-library.ts";

/** Per host: the whole store at once, then one part a second. */
const PARTS = { burst: STORED_BYTES_MAX / MODULE_PART_BYTES, refillMs: 1_000 };

const partBody = z.object({ sha256: z.string().regex(SHA256), offset: z.int().min(0) });

export function moduleRoutes({ store, issuer, hub, clock, library }: ServerCore) {
  const parts = new KeyedRateLimiter(PARTS, clock);
  return new Hono<{ Bindings: Bindings }>().post(
    MODULE_PATH,
    onlyHosts(issuer, store),
    async (c, next) => {
      const waitMs = parts.take(c.var.host.name);
      return waitMs > 0 ? tooSoon(c, waitMs, "too many module downloads by this host") : next();
    },
    jsonBody(partBody),
    async (c) => {
      const { sha256, offset } = c.req.valid("json");
      const documents = [hub.latest, hub.latest?.overlay?.stored].flatMap(
        (one) => one?.documentsFor(c.var.host.name) ?? [],
      );
      if (!documents.some((one) => pinnedModules(one).includes(sha256)))
        return refuse(c, 404, "not_found", "no resource of this host pins that module");
      const bytes = await library.readCached(sha256);
      if (bytes === undefined)
        return refuse(c, 404, "not_found", "the config server's store has lost the module");
      const base64 = Buffer.from(bytes.subarray(offset, offset + MODULE_PART_BYTES)).toString(
        "base64",
      );
      return c.json({ size: bytes.length, base64 } satisfies ModulePart);
    },
  );
}
