// The search over all routes and clusters. The proxy does the searching, because the overview has only a few of them.

import { $, fill, h, link } from './dom.js';

const TYPING = 150; // Pause in milliseconds after which the typed text is sent.

/** Connects the search form, and returns a function that searches for a text. `get` requests a path of the admin API. */
export function setUpSearch(get) {
  let text = '', results = [], latest = 0, timer;

  /** Shows the results for `wanted`, after the `earlier` ones. An empty text lists everything. */
  async function search(wanted, earlier = []) {
    clearTimeout(timer);
    const number = ++latest;
    const { body } = await get(`api/v1/search?${new URLSearchParams({ q: wanted, skip: earlier.length })}`);
    // Responses can overtake each other.
    if (number !== latest) return;
    const total = body?.total ?? 0;
    [text, results] = [wanted, [...earlier, ...body?.results ?? []]];
    const count = results.length < total ? `${results.length} of ${total}` : total || 'no route or cluster matches';
    fill('found-note', body?.results ? count : body?.detail ?? 'the proxy is not responding');
    fill('results', results.map(({ kind, name, detail }) =>
      h('li', { 'data-key': `${kind} ${name}` }, link(name), h('small', null, `${kind} · ${detail}`))));
    $('more').hidden = results.length >= total;
    $('found').hidden = false;
  }

  function close() {
    clearTimeout(timer);
    latest++;
    $('found').hidden = true;
  }

  $('sought').oninput = () => {
    clearTimeout(timer);
    if ($('sought').value) timer = setTimeout(() => search($('sought').value), TYPING);
    else close();
  };
  $('find').onsubmit = event => {
    event.preventDefault();
    search($('sought').value);
  };
  $('more').onclick = () => search(text, results);
  $('close').onclick = () => {
    $('find').reset();
    close();
  };
  return wanted => search($('sought').value = wanted);
}
