// The source text of the bookstore's programs. It is embedded in the executable and written out by
// the demo, which can rely on nothing else on the machine. The bundler imports each .ts file as
// text, which the type checker does not support; hence the expected errors.

// @ts-expect-error text, not module
import details from "./details.ts" with { type: "text" };
// @ts-expect-error text, not module
import echo from "./echo.ts" with { type: "text" };
// @ts-expect-error text, not module
import gatekeeper from "./gatekeeper.ts" with { type: "text" };
// @ts-expect-error text, not module
import productpage from "./productpage.ts" with { type: "text" };
// @ts-expect-error text, not module
import ratings from "./ratings.ts" with { type: "text" };
// @ts-expect-error text, not module
import reviews from "./reviews.ts" with { type: "text" };

/** File name -> source text. */
export const APP_SOURCES: { readonly [file: string]: string } = {
  "details.ts": details,
  "echo.ts": echo,
  "gatekeeper.ts": gatekeeper,
  "productpage.ts": productpage,
  "ratings.ts": ratings,
  "reviews.ts": reviews,
};
