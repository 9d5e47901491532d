<?php
// Follows the installer's settings.
$database = parse_url($_SERVER['HTTP_X_DATABASE']);
$wgDBserver = $database['host'];
$wgDBport = $database['port'];
$wgDBpassword = $database['pass'];
// All visitors have one address.
$wgRateLimits = [];
$wgShowExceptionDetails = true;
