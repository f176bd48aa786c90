// The bookstore's programs as text: they are carried inside the executable and written out where the demo runs, because nothing
// else is certain on the machine.
// The bundler hands over the file's text, which the type checker does not know of a .ts file: hence the expected errors.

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
