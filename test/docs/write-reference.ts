// `npm run docs`: writes the generated pages of docs/reference/. A test fails when one is stale.

import { commandDocs } from "./command-docs.ts";
import { resourceDocs } from "./resource-docs.ts";

for (const [page, text] of resourceDocs())
  await Bun.write(new URL(`../../${page}`, import.meta.url), text);
await Bun.write(new URL("../../docs/reference/meshctl.md", import.meta.url), commandDocs());
