// `npm run docs`: writes the generated pages of docs/reference/. A test fails when one is stale.
import { resourceDocs } from "#agent/api/resource-docs.ts";
import { commandDocs } from "./command-docs.ts";

await Bun.write(new URL("../../docs/reference/resources.md", import.meta.url), resourceDocs());
await Bun.write(new URL("../../docs/reference/meshctl.md", import.meta.url), commandDocs());
