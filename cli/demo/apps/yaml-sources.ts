// The demo's example resources as text. They are embedded in the executable and written out, so
// that users can edit and apply them.
import bookstore from "#cli/demo/bookstore.yaml" with { type: "text" };
import canary5050 from "#cli/demo/examples/canary-50-50.yaml" with { type: "text" };
import canary9010 from "#cli/demo/examples/canary-90-10.yaml" with { type: "text" };
import detailsByGatekeeper from "#cli/demo/examples/details-by-gatekeeper.yaml" with {
  type: "text",
};
import detailsNeedAToken from "#cli/demo/examples/details-need-a-token.yaml" with { type: "text" };
import fairShares from "#cli/demo/examples/fair-shares.yaml" with { type: "text" };
import headerJason from "#cli/demo/examples/header-jason.yaml" with { type: "text" };
import permissive from "#cli/demo/examples/permissive.yaml" with { type: "text" };
import pluginMaintenance from "#cli/demo/examples/plugin-maintenance.yaml" with { type: "text" };
import quota from "#cli/demo/examples/quota.yaml" with { type: "text" };
import ratingsFail from "#cli/demo/examples/ratings-fail.yaml" with { type: "text" };
import reviewsOnlyProductpage from "#cli/demo/examples/reviews-only-productpage.yaml" with {
  type: "text",
};
import strict from "#cli/demo/examples/strict.yaml" with { type: "text" };

export type ExampleName = keyof typeof YAML_SOURCES;

export const YAML_SOURCES = {
  "bookstore.yaml": bookstore,
  "canary-90-10.yaml": canary9010,
  "canary-50-50.yaml": canary5050,
  "details-by-gatekeeper.yaml": detailsByGatekeeper,
  "details-need-a-token.yaml": detailsNeedAToken,
  "fair-shares.yaml": fairShares,
  "header-jason.yaml": headerJason,
  "plugin-maintenance.yaml": pluginMaintenance,
  "strict.yaml": strict,
  "permissive.yaml": permissive,
  "quota.yaml": quota,
  "ratings-fail.yaml": ratingsFail,
  "reviews-only-productpage.yaml": reviewsOnlyProductpage,
};
