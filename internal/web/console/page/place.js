// The address names the page, what it shows and how it is sorted, so it can be sent to others.

// address is a link within the console.
export function address(page, query = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  return `#/${page}${given.length ? `?${new URLSearchParams(given)}` : ""}`;
}

// place is the page that the address names, and its query.
export function place() {
  const [, path, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash);
  return [path, Object.fromEntries(new URLSearchParams(query))];
}

// change changes the query of the address, and shows the page anew.
export function change(query) {
  pin(query);
  renew();
}

// pin changes the query of the address.
export function pin(query) {
  const [page, now] = place();
  history.replaceState(history.state, "", address(page, { ...now, ...query }));
}

// renew has the page shown anew.
export function renew() {
  dispatchEvent(new Event("renew"));
}

// where is a term of a filter: the field has that value.
export function where(field, value) {
  return `${field}:${/^[^\s"\\]+$/.test(value) ? value : `"${value.replace(/["\\]/g, "\\$&")}"`}`;
}
