// The input of api.ts: the server's routes, as the types of their handlers describe them.
import type { ExtractSchema } from "hono/types";
import type { createRoutes } from "#registry/features.ts";

export type ServerRoutes = ExtractSchema<ReturnType<typeof createRoutes>>;
