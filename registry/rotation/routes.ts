// The routes of `meshctl ca rotate`. A change needs local access, so an operator's token cannot install a CA.

import { Hono } from "hono";
import * as z from "zod";
import {
  ROTATION_PATH,
  type RotationRequest,
  SKIPPED_HOSTS_MAX,
} from "#agent/api/operator/rotation.ts";
import { isHostName } from "#agent/api/session/join-token.ts";
import { CHAIN_LENGTH_MAX } from "#agent/pki/chain-length.ts";
import { PEM_BYTES_MAX } from "#agent/pki/pem.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import { LOCAL_OPERATOR, type OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import type { RootRotation } from "./root-rotation.ts";

const pem = z.string().max(PEM_BYTES_MAX);
const ca = z.strictObject({
  root: z.strictObject({ certificatePem: pem, keyPem: pem.optional() }),
  intermediate: z.strictObject({
    certificatePem: pem,
    keyPem: pem,
    issuers: z.array(pem).max(CHAIN_LENGTH_MAX).default([]),
  }),
});
const request: z.ZodType<RotationRequest> = z.discriminatedUnion("action", [
  z.strictObject({
    action: z.literal("start"),
    ca,
    mode: z.enum(["planned", "paused", "compromised"]),
  }),
  z.strictObject({
    action: z.literal("skip"),
    hosts: z.array(z.string().refine(isHostName)).min(1).max(SKIPPED_HOSTS_MAX),
  }),
  z.strictObject({ action: z.enum(["abort", "resume"]) }),
]);

export const rotationRoutes = (rotation: RootRotation) =>
  new Hono<OperatorEnv>()
    .get(ROTATION_PATH, async (c) => reply(c, await rotation.status()))
    .post(ROTATION_PATH, jsonBody(request), async (c) => {
      if (c.get("operator") !== LOCAL_OPERATOR)
        return refuse(c, 403, "forbidden", "an operator's token cannot change the CA", {
          hint: "run `meshctl ca rotate` as root on a config server",
        });
      const done = await rotation.request(c.req.valid("json"));
      return done.ok
        ? reply(c, await rotation.status())
        : refuse(c, 409, "rotation_rejected", done.error);
    });
