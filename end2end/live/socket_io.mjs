// The Socket.IO server of the benchmark, with its default settings. `POST /<room>` sends the body to a room.
import { createServer } from 'node:http';
import { Server } from 'socket.io';

const web = createServer((request, answer) => {
  let body = '';
  request.on('data', (part) => (body += part));
  request.on('end', () => {
    if (request.method === 'POST') io.to(String(request.url).slice(1)).emit('message', body);
    answer.end();
  });
});
const io = new Server(web);
io.on('connection', (socket) => socket.join(socket.handshake.auth.room));
web.listen(Number(process.argv[2]), '127.0.0.1');
