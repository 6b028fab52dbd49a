select 'create role shop login' where not exists (select from pg_roles where rolname = 'shop') \gexec
-- psql quotes the variable, so the password may have any character.
\set password `cat /etc/postgresql/15/main/shop-password`
alter role shop password :'password';
select 'create database shop owner shop' where not exists (select from pg_database where datname = 'shop') \gexec
