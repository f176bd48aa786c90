// Translates Envoy's compressor and buffer filters.

import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { LEVEL_MAX } from "#agent/api/ironmesh/compression.ts";
import { canonicalJson } from "#agent/api/resource.ts";
import { type Draft, merged } from "./draft.ts";
import { type Patch, typedConfig, unlessEmpty, unsupported } from "./patch.ts";
import { isAll, toPortlessRule } from "./requests.ts";
import { readEnabled, readInboundTarget, readVariants } from "./scope.ts";

export function translateCompressor(patch: Patch, draft: Draft): void {
  const { config } = patch;
  const response = config.message("response_direction_config");
  const common = response.has("common_config") ? response.message("common_config") : config;
  const library = typedConfig(config.message("compressor_library"));
  const encoding = {
    name: /gzip|br|zstd/.exec(library.type)?.[0],
    level: readLevel(library.config),
  };
  const contentTypes = unlessEmpty(common.texts("content_type").map((type) => type.toLowerCase()));
  const isPreferred = config.flag("choose_first");
  const minBytes = Math.max(
    1,
    common.count("min_content_length") ?? common.count("content_length") ?? 30,
  );
  for (const rule of toPortlessRule(readEnabled(patch, draft))) {
    const scope = merged({}, { ...readInboundTarget(patch, draft), ...rule });
    // Envoy has one filter for each encoding, but only one Compression applies to a request.
    const isJoined = draft.edit(
      "Compression",
      ({ encodings = [], contentTypes: types, minBytes: bytes, ...other }, { namespace }) => {
        if (namespace !== patch.filter.namespace || canonicalJson(other) !== canonicalJson(scope))
          return false;
        if (String([types, bytes]) !== String([contentTypes, minBytes]))
          draft.report(patch, [
            "differs",
            "all encodings share the first one's content types and minimum size",
            "review the Compression",
          ]);
        return { encodings: isPreferred ? [encoding, ...encodings] : [...encodings, encoding] };
      },
    );
    if (!isJoined)
      draft.add(patch, "Compression", { ...scope, encodings: [encoding], contentTypes, minBytes });
  }
}

function readLevel(library: ProtoMessage): number | undefined {
  const field = library.has("quality") ? "quality" : "compression_level";
  const text = JSON.stringify(library.value(field) ?? "")
    .replace(/.*SPEED/, "1")
    .replace("BEST", "9");
  const level = Number(/\d+/.exec(text)?.[0]);
  if (level > LEVEL_MAX) library.withoutEffect([field], `the highest level is ${LEVEL_MAX}`);
  return Math.min(level, LEVEL_MAX) || undefined;
}

export function translateBuffer(patch: Patch, draft: Draft): void {
  const bytes = patch.config.count("max_request_bytes") ?? unsupported(patch.config);
  const sizes = readVariants(patch, draft).map(({ requests, override }) => ({
    requests,
    maxSize: override?.message("buffer").count("max_request_bytes") ?? bytes,
  }));
  const general = sizes.find(({ requests }) => isAll(requests));
  const rules = sizes
    .filter((size) => size !== general)
    .flatMap(({ requests, maxSize }) =>
      toPortlessRule(requests).map((rule) => ({ ...rule, maxSize })),
    );
  draft.add(patch, "BodyLimit", {
    ...readInboundTarget(patch, draft),
    maxSize: general?.maxSize ?? "unlimited",
    rules: unlessEmpty(rules),
  });
  draft.report(patch, [
    "todo",
    "agents limit a body without buffering it",
    "check that the app accepts a body without Content-Length",
  ]);
}
