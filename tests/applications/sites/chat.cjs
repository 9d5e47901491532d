// A Socket.IO server at the port of its argument, with a page that loads the client.
const {Server} = require('socket.io');
const server = require('node:http').createServer({keepAliveTimeout: 600_000}, (_, response) => {
  response.setHeader('content-type', 'text/html');
  response.end('<!doctype html><script src="/socket.io/socket.io.js"></script>');
});
new Server(server, {pingTimeout: 600_000, upgradeTimeout: 600_000, connectTimeout: 600_000}).on('connection', socket => {
  socket.on('echo', (message, reply) => reply(message));
  socket.on('count', last => { for (let n = 1; n <= last; n++) socket.emit('number', n); });
  socket.on('leave', () => socket.disconnect());
});
server.listen(process.argv[2], '127.0.0.1');
