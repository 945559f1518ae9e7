<?php // Places an order and appends its event in one transaction.  php service.php ORDER TOTAL
[, $order, $total] = $argv;
$db = new PDO(getenv('PDO_DSN'), options: [PDO::ATTR_ERRMODE => PDO::ERRMODE_EXCEPTION]);
$db->beginTransaction(); // PHP rolls back an uncommitted transaction
$db->prepare("insert into orders values (?, 'created')")->execute([$order]);
$db->prepare("insert into outbox (aggregate_type, aggregate_id, event_type, payload) values ('Order', ?, 'OrderCreated', ?)")
    ->execute([$order, json_encode(['id' => $order, 'total' => $total])]);
$db->commit();
