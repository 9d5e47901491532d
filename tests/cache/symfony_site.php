<?php
// A site of Symfony's components with downloads behind a login. `php -S` runs it, with the files in the document root.
// The login is a signed cookie, as with a stateless firewall. Starting a PHP session would make every response private.

require 'Symfony/Component/HttpKernel/autoload.php';
require 'Symfony/Component/Mime/autoload.php';

use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\HttpFoundation\{BinaryFileResponse, Cookie, Request, Response};
use Symfony\Component\HttpKernel\Controller\ControllerResolver;
use Symfony\Component\HttpKernel\HttpKernel;

function signature(string $user): string
{
    return hash_hmac('sha256', $user, 'only for this test');
}

function log_in(Request $request): Response
{
    if ($request->request->get('password') !== 'secret') {
        return new Response('Wrong password', 401);
    }
    $name = $request->request->get('name');
    $response = new Response('', 204);
    $response->headers->setCookie(Cookie::create('login', "$name." . signature($name)));
    return $response;
}

// A BinaryFileResponse is `public` by default.
function file_of(?string $user): Response
{
    return $user ? new BinaryFileResponse("{$_SERVER['DOCUMENT_ROOT']}/$user.txt") : new Response('Log in first', 401);
}

$request = Request::createFromGlobals();
[$name, $signature] = explode('.', $request->cookies->get('login', '') . '.');
$user = hash_equals(signature($name), $signature) ? $name : null;
$request->attributes->set('_controller', fn () => match ($request->getPathInfo()) {
    '/login' => log_in($request),
    '/invoice' => file_of($user),
    '/report' => file_of($user)->setMaxAge($user ? 3600 : 0),
    '/avatar' => file_of($user ?? 'any'),
    '/about' => (new Response('<h1>About</h1>'))->setPublic()->setMaxAge(3600),
    '/news' => (new Response('<h1>News</h1>'))->setPublic()->setMaxAge(1),
    '/account' => new Response('Hello, ' . ($user ?? 'stranger')),
    default => new Response('Not found', 404),
});
(new HttpKernel(new EventDispatcher(), new ControllerResolver()))->handle($request)->prepare($request)->send();
