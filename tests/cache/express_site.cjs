// An Express site with downloads behind a login. Its arguments are the port and the folder with the files.
const express = require('express');
const cookieSession = require('cookie-session');

const [port, root] = process.argv.slice(2);
const app = express();
const loggedIn = (req, res, next) => (req.session.user ? next() : res.sendStatus(401));

app.use('/static', express.static(`${root}/static`, {maxAge: '1h'}));
app.use(cookieSession({secret: 'only for this test'}));
app.post('/login', express.urlencoded(), (req, res) => {
  if (req.body.password !== 'secret') return res.sendStatus(401);
  req.session.user = req.body.name;
  res.sendStatus(204);
});

// Express marks all of these as `public`, with `max-age=0` unless it is given a lifetime.
app.get('/invoice', loggedIn, (req, res) => res.download(`${req.session.user}.txt`, 'invoice.txt', {root}));
app.get('/report', loggedIn, (req, res) => res.sendFile(`${req.session.user}.txt`, {root, maxAge: '1h'}));
app.get('/avatar', (req, res) => res.sendFile(`${req.session.user ?? 'any'}.txt`, {root}));

app.get('/news', (req, res) => res.send('<h1>News</h1>'));

// Nothing in the name of this header says that it identifies anybody, and the responses have no `Vary`.
app.get('/api/usage', (req, res) => res.json({tenant: req.get('X-Scope-OrgID') ?? 'anonymous'}));
app.get('/api/export', (req, res) => {
  const tenant = req.get('X-Scope-OrgID');
  return tenant ? res.sendFile(`${tenant}.txt`, {root}) : res.sendStatus(401);
});

app.listen(port, '127.0.0.1');
