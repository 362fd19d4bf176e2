// Locators by exact name. `scope` is a page or another locator.

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const link = (scope, name) => scope.getByRole("link", { name, exact: true });

/** The row of a file in a list. */
export const row = (page, name) => page.getByRole("row").filter({ has: link(page, name) });
