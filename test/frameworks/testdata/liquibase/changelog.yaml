databaseChangeLog:
- changeSet: {id: outbox, author: shop, changes: [sqlFile: {path: outbox.sql, {{span "splitStatements"}} }]}
- changeSet: {id: inbox, author: shop, changes: [sqlFile: {path: inbox.sql, {{span "splitStatements"}} }]}
